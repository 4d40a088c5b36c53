//! The settings that AWS's tools share: environment variables, and a profile in `~/.aws/config` and `~/.aws/credentials`.

use std::{collections::BTreeMap, env, io::ErrorKind, path::PathBuf};

use anyhow::Context as _;

/// Returns the first of these environment variables that has a value.
pub(super) fn first_env_value(names: &[&str]) -> Option<String> {
    names
        .iter()
        .find_map(|name| env::var(name).ok().filter(|value| !value.is_empty()))
}

/// The settings of one profile, by name. A nested setting has a dotted name, such as `s3.addressing_style`.
#[derive(Default)]
pub(super) struct Profile(BTreeMap<String, String>);

impl Profile {
    pub(super) fn name() -> String {
        first_env_value(&["AWS_PROFILE"]).unwrap_or_else(|| "default".to_owned())
    }

    pub(super) fn read() -> anyhow::Result<Self> {
        let config = read_file("AWS_CONFIG_FILE", ".aws/config")?;
        let credentials = read_file("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials")?;
        Ok(Self::parse(&Self::name(), &config, &credentials))
    }

    fn parse(name: &str, config: &str, credentials: &str) -> Self {
        let mut profile = Self::default();
        if name == "default" {
            profile.add(config, name);
        }
        profile.add(config, &format!("profile {name}"));
        if let Some(services) = profile.get("services") {
            profile.add(config, &format!("services {services}"));
        }
        profile.add(credentials, name);
        profile
    }

    fn add(&mut self, file: &str, section: &str) {
        let (mut is_inside, mut parent) = (false, None);
        for line in file
            .lines()
            .filter(|line| !line.trim_start().starts_with(['#', ';']))
        {
            let indent = line.len() - line.trim_start().len();
            if let Some((title, _)) = line
                .trim()
                .strip_prefix('[')
                .and_then(|rest| rest.split_once(']'))
            {
                (is_inside, parent) = (title.split_whitespace().eq(section.split_whitespace()), None);
            } else if let Some((key, value)) = line.split_once('=').filter(|_| is_inside) {
                let (key, value) = (key.trim().to_lowercase(), value.trim().to_owned());
                parent = parent.filter(|(_, outer)| indent > *outer);
                match &parent {
                    _ if value.is_empty() => parent = Some((key, indent)),
                    Some((outer, _)) => drop(self.0.insert(format!("{outer}.{key}"), value)),
                    None => drop(self.0.insert(key, value)),
                }
            }
        }
    }

    pub(super) fn get(&self, key: &str) -> Option<String> {
        self.0.get(key).cloned()
    }
}

/// Reads the file that the environment variable `named_by` points to. If the variable is unset, reads `in_home`, a path
/// in the home folder. A missing file counts as empty.
fn read_file(named_by: &str, in_home: &str) -> anyhow::Result<String> {
    let named = first_env_value(&[named_by]).map(PathBuf::from);
    let Some(path) = named.clone().or_else(|| Some(env::home_dir()?.join(in_home))) else {
        return Ok(String::new());
    };
    match wiber_net::secrets::read_text(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        // Treat an inaccessible default file as empty, because a system service may have no access to any home folder.
        Err(error) if error.kind() == ErrorKind::PermissionDenied && named.is_none() && !path.exists() => {
            Ok(String::new())
        }
        read => read.with_context(|| format!("cannot read {}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_has_its_own_sections_of_both_files() {
        let config = "[default]\nregion = a\n[profile  b] # note\r\ns3 =\n  addressing_style = virtual\n; region = c\n\
                      services = own\naws_session_token = old\n[services own]\ns3 =\n  endpoint_url = e\n";
        let found = |name| {
            let profile = Profile::parse(name, config, "[b]\n  AWS_SESSION_TOKEN=new==\n");
            [
                "region",
                "s3.addressing_style",
                "s3.endpoint_url",
                "aws_session_token",
            ]
            .map(|key| profile.get(key).unwrap_or_default())
        };
        assert_eq!(found("default"), ["a", "", "", ""]);
        assert_eq!(found("b"), ["", "virtual", "e", "new=="]);
    }
}
