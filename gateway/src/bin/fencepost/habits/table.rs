//! Parses `table.txt`, whose header describes its format.

/// What to do with a word of another tool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Replace(&'static str),
    /// Drop the flag, and make its value a positional argument.
    KeepValue,
    Drop,
    /// Fail with this advice.
    Advise(&'static str),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Habit {
    /// Comma-separated commands.
    pub(super) commands: &'static str,
    /// Space-separated flags and subcommands.
    pub(super) words: &'static str,
    pub(super) action: Action,
}

/// The name of the top level in the table.
pub(super) const ROOT: &str = "fencepost";
/// The table's word for a surplus positional argument.
pub(super) const SURPLUS: &str = "NAME";

pub(super) fn rows() -> impl Iterator<Item = Habit> {
    let mut commands = "";
    let lines = include_str!("table.txt").lines();
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.filter_map(move |line| {
        if let Some(section) = line.strip_prefix('[') {
            commands = section.trim_end_matches(']');
            return None;
        }
        let (words, rest) = line.split_at(line.find([':', '='])?);
        let action = match rest.split_at(1) {
            (":", advice) => Action::Advise(advice.trim()),
            (_, "") => Action::Drop,
            (_, " VALUE") => Action::KeepValue,
            (_, ours) => Action::Replace(ours.trim()),
        };
        Some(Habit {
            commands,
            words: words.trim(),
            action,
        })
    })
}

/// The action for a word that `command`, such as `topic create`, does not know.
pub(super) fn find(command: &str, word: &str) -> Option<Action> {
    let parent = command.split(' ').next();
    let covers = |name| name == command || Some(name) == parent;
    rows()
        .find(|it| it.commands.split(", ").any(covers) && it.words.split(' ').any(|it| it == word))
        .map(|it| it.action)
}
