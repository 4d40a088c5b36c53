//! Where a recording comes from, and how the URL encodes that source. Pure functions.

use wiber_api::recording::EXTENSION;

/// A built-in lesson. Its recordings are shipped with the page's static files.
#[derive(Debug, PartialEq, Eq)]
pub struct ShippedLesson {
    pub name: &'static str,
    pub title: &'static str,
    pub question: &'static str,
    pub has_broken_run: bool,
}

pub static LESSONS: [ShippedLesson; 6] = [
    ShippedLesson {
        name: "majority",
        title: "Wait for a majority",
        question: "What if the leader answers before the other nodes have the message?",
        has_broken_run: true,
    },
    ShippedLesson {
        name: "flush",
        title: "Wait for the disk",
        question: "What if the nodes answer while the message is only in memory?",
        has_broken_run: true,
    },
    ShippedLesson {
        name: "vote",
        title: "Remember your vote",
        question: "What if a node restarts, and forgets that it has voted?",
        has_broken_run: true,
    },
    ShippedLesson {
        name: "read",
        title: "Ask before you read",
        question: "What if a node answers a read without asking a majority?",
        has_broken_run: true,
    },
    ShippedLesson {
        name: "dedup",
        title: "Recognise a retry",
        question: "What if a client repeats a publish, and no node checks the message’s id?",
        has_broken_run: true,
    },
    ShippedLesson {
        name: "partition",
        title: "Two against three",
        question: "The network splits five nodes. What becomes of the smaller side’s entries?",
        has_broken_run: false,
    },
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// No recording is chosen. The page lists the lessons.
    Nothing,
    /// The gateway's last ten minutes.
    Gateway,
    /// The file that the user has opened. It never leaves the browser.
    File,
    /// The built-in recording of a failover between real processes.
    Failover,
    Intact(&'static ShippedLesson),
    Broken(&'static ShippedLesson),
    /// The URL names a lesson or a run that does not exist.
    Unknown,
}

impl Source {
    /// Reads the source from the URL's query parameters. Returns `None` if they name no source.
    pub fn parse(get: &dyn Fn(&str) -> Option<String>) -> Option<Self> {
        if get("file").is_some() {
            return Some(Self::File);
        }
        let name = get("lesson")?;
        let lesson = LESSONS.iter().find(|lesson| lesson.name == name);
        Some(match (lesson, get("run").as_deref()) {
            (None, None) if name == "all" => Self::Nothing,
            (None, None) if name == "failover" => Self::Failover,
            (Some(lesson), None | Some("intact")) => Self::Intact(lesson),
            (Some(lesson), Some("broken")) if lesson.has_broken_run => Self::Broken(lesson),
            _ => Self::Unknown,
        })
    }

    /// Returns the query parameters that select this source. The string is empty or ends with `&`, so more parameters
    /// can be appended.
    pub fn query(self) -> String {
        match self {
            Self::Gateway => String::new(),
            Self::Nothing | Self::Unknown => "lesson=all&".to_owned(),
            Self::File => "file=1&".to_owned(),
            Self::Failover => "lesson=failover&".to_owned(),
            Self::Intact(lesson) => format!("lesson={}&", lesson.name),
            Self::Broken(lesson) => format!("lesson={}&run=broken&", lesson.name),
        }
    }

    pub fn href(self) -> String {
        format!("?{}", self.query().trim_end_matches('&'))
    }

    /// Returns the download path of the recording, without the gateway's prefix. Returns `None` if there is nothing to
    /// download.
    pub fn path(self) -> Option<String> {
        let (name, run) = match self {
            Self::Nothing | Self::File | Self::Unknown => return None,
            Self::Gateway => return Some("/api/recording".to_owned()),
            Self::Failover => ("failover", ""),
            Self::Intact(lesson) => (lesson.name, "-intact"),
            Self::Broken(lesson) => (lesson.name, "-broken"),
        };
        Some(format!("/recordings/{name}{run}.{EXTENSION}"))
    }

    /// Returns the run to watch after this one.
    pub fn next(self) -> Option<Self> {
        match self {
            Self::Intact(lesson) if lesson.has_broken_run => Some(Self::Broken(lesson)),
            Self::Intact(lesson) | Self::Broken(lesson) => {
                let next = LESSONS.iter().skip_while(|other| *other != lesson).nth(1);
                Some(next.map_or(Self::Failover, Self::Intact))
            }
            _ => None,
        }
    }
}
