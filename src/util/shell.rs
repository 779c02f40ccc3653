//! Builds the commands that messages suggest, so that a shell passes each value on unchanged.
//!
//! The console has the same rules in `shell.js`.

use std::fmt;
use std::path::Path;

use unicode_general_category::{GeneralCategory, get_general_category};

/// A command that is ready to be pasted into a shell. Only literals reach it unquoted.
#[derive(Debug, Clone)]
pub(crate) struct ShellCommand {
    name: &'static str,
    parts: Vec<Part>,
}

#[derive(Debug, Clone)]
enum Part {
    /// With its value, and already quoted.
    Flag(String),
    Argument(String),
}

impl ShellCommand {
    pub(crate) fn new(name: &'static str) -> Self {
        Self { name, parts: Vec::new() }
    }

    #[must_use]
    pub(crate) fn switch(mut self, flag: &'static str) -> Self {
        self.parts.push(Part::Flag(flag.to_owned()));
        self
    }

    #[must_use]
    pub(crate) fn flag(mut self, flag: &'static str, value: &str) -> Self {
        self.parts.push(Part::Flag(flag_with_value(flag, value)));
        self
    }

    #[must_use]
    pub(crate) fn argument(mut self, value: &str) -> Self {
        self.parts.push(Part::Argument(value.to_owned()));
        self
    }

    /// A positional topic, for which every command also takes `--topic`.
    #[must_use]
    pub(crate) fn topic(self, topic: &str) -> Self {
        if topic.starts_with('-') { self.flag("--topic", topic) } else { self.argument(topic) }
    }

    #[must_use]
    pub(crate) fn path(self, path: &Path) -> Self {
        self.argument(&path.to_string_lossy())
    }
}

impl fmt::Display for ShellCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let looks_like_flag =
            |part: &Part| matches!(part, Part::Argument(value) if value.starts_with('-'));
        let needs_separator = self.parts.iter().any(looks_like_flag);
        let mut words = vec![self.name.to_owned()];
        let mut last_words = Vec::new();
        for part in &self.parts {
            match part {
                Part::Flag(text) => words.push(text.clone()),
                Part::Argument(value) if needs_separator => last_words.push(quote(value)),
                Part::Argument(value) => words.push(quote(value)),
            }
        }
        if needs_separator {
            words.push("--".to_owned());
            words.append(&mut last_words);
        }
        f.write_str(&words.join(" "))
    }
}

/// Fills in the `{name}` words of a command. Each follows its flag, or is positional. A positional
/// value that would be read as a flag stays a placeholder, unless it is a topic.
pub(crate) fn fill_command<'a>(template: &str, value_of: impl Fn(&str) -> &'a str) -> String {
    let mut words: Vec<String> = Vec::new();
    let mut previous = "";
    for word in template.split(' ') {
        let name = word.strip_prefix('{').and_then(|rest| rest.strip_suffix('}'));
        match name.map(&value_of) {
            None => words.push(word.to_owned()),
            Some(value) if previous.starts_with("--") => {
                words.pop();
                words.push(flag_with_value(previous, value));
            }
            Some(value) if value.starts_with('-') => words.push(match name {
                Some("topic") => flag_with_value("--topic", value),
                _ => word.trim_matches(['{', '}']).to_uppercase(),
            }),
            Some(value) => words.push(quote(value)),
        }
        previous = word;
    }
    words.join(" ")
}

/// Replaces each backquoted command of `text`, and keeps the backquotes.
pub(crate) fn replace_commands(text: &str, replace: impl Fn(&str) -> String) -> String {
    let mut parts = Vec::new();
    for (at, part) in text.split('`').enumerate() {
        parts.push(if at % 2 == 1 { replace(part) } else { part.to_owned() });
    }
    parts.join("`")
}

/// A separate word that starts with `-` would be read as another flag.
pub(crate) fn flag_with_value(flag: &str, value: &str) -> String {
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!("{flag}{separator}{}", quote(value))
}

pub(crate) fn quote(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:@%/".contains(&byte);
    if !text.is_empty() && text.bytes().all(is_plain) {
        return text.to_owned();
    }
    if !text.contains(needs_escape) {
        return format!("'{}'", text.replace('\'', r"'\''"));
    }
    let mut escaped = String::new();
    for character in text.chars() {
        if needs_escape(character) || matches!(character, '\'' | '\\') {
            for byte in character.encode_utf8(&mut [0; 4]).bytes() {
                escaped += &format!("\\{byte:03o}");
            }
        } else {
            escaped.push(character);
        }
    }
    format!("$'{escaped}'")
}

/// A backquote would end the command in a message. The others are invisible, and would be printed
/// in a notation that a shell does not read.
fn needs_escape(character: char) -> bool {
    let category = get_general_category(character);
    character == '`' || matches!(category, GeneralCategory::Control | GeneralCategory::Format)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::process::Command;

    use super::*;

    pub(crate) const AWKWARD_VALUES: [&str; 8] = [
        "%RETRY%shop",
        "%RETRY%a|true",
        "-x",
        "--a b",
        "it's $HOME; *",
        "a`true`'\\n",
        "tab\t1",
        "订单{broker}",
    ];

    /// The words that bash makes of a command.
    pub(crate) fn split(command: &str) -> Vec<String> {
        let script = format!(r"printf '%s\0' {command}");
        let output = Command::new("bash").arg("-c").arg(script).output().unwrap();
        let words = String::from_utf8(output.stdout).unwrap();
        words.split_terminator('\0').map(str::to_owned).collect()
    }

    #[test]
    fn an_invisible_character_is_written_as_its_bytes() {
        let quoted = quote("a\u{200c}b");
        assert_eq!(quoted, r"$'a\342\200\214b'");
        assert_eq!(split(&quoted), ["a\u{200c}b"]);
    }

    #[test]
    fn a_shell_passes_each_value_on_unchanged() {
        for value in AWKWARD_VALUES {
            let named = ShellCommand::new("run").topic(value).flag("--name", value).to_string();
            let forced = ShellCommand::new("redirect").argument(value).switch("--force");
            let forced = forced.to_string();
            assert_eq!(named, fill_command("run {topic} --name {name}", |_| value));
            assert!(!named.contains(['`', '\t']), "{named}");
            if value.starts_with('-') {
                let (topic, name) = (format!("--topic={value}"), format!("--name={value}"));
                assert_eq!(split(&named), ["run", topic.as_str(), name.as_str()]);
                assert_eq!(split(&forced), ["redirect", "--force", "--", value]);
            } else {
                assert_eq!(split(&named), ["run", value, "--name", value]);
                assert_eq!(split(&forced), ["redirect", value, "--force"]);
            }
        }
    }
}
