//! Formats the list of commands in `wiber --help`, grouped by subject. clap cannot do that, because it supports
//! headings only for options.

use clap::Command;

const SUBJECTS: [(&str, &str); 4] = [
    (
        "messages",
        "pub sub history dm rooms chats request reply batch cancel topics groups export import token users",
    ),
    ("jobs", "jobs work queues schedules"),
    (
        "the cluster",
        "up status members clock backup restore clean reload certs switch-format bench",
    ),
    ("your shell", "completions"),
];

pub(super) fn grouped(root: Command) -> Command {
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let row = |name| {
        let about = root.find_subcommand(name)?.get_about()?;
        Some(format!("  {literal}{name:<13}{literal:#}  {about}\n"))
    };
    let lists = SUBJECTS.map(|(subject, names)| {
        let rows: String = names.split(' ').filter_map(row).collect();
        format!("{header}Commands for {subject}:{header:#}\n{rows}\n")
    });
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{}{header}Options:{header:#}\n{{options}}{{after-help}}",
        lists.concat()
    );
    root.help_template(template)
}
