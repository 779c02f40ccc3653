//! Reads a settings file: `VARIABLE=value` lines, as in the `EnvironmentFile` of a systemd unit.
//!
//! Dotenv libraries differ from systemd: they expand `$NAME` and reject unquoted spaces. Messages
//! never quote a line, because the wrong file may have secrets.

use std::path::{Path, PathBuf};

use crate::config::Invalid;
use crate::util::text_file;

pub(super) const PACKAGED_FILE: &str = "/etc/default/rocketmq-timer-proxy";
/// The packaged unit sets this, unless the packaged file names another directory.
pub(super) const PACKAGED_DATA_DIR: &str = "/var/lib/rocketmq-timer-proxy";
const MAX_FILE_BYTES: u64 = 256 << 10;

#[derive(Debug, Default)]
pub(super) struct SettingsFile {
    pub(super) path: PathBuf,
    /// Whether it is the file that systemd reads for the service.
    pub(super) is_packaged: bool,
    /// The last assignment of each variable.
    pub(super) assignments: Vec<Assignment>,
    pub(super) warnings: Vec<String>,
    /// Describes the lines that systemd would misread.
    pub(super) systemd_problems: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Assignment {
    pub(super) line: usize,
    pub(super) variable: String,
    pub(super) value: String,
}

impl SettingsFile {
    pub(super) fn read(path: &Path) -> Result<Self, Invalid> {
        let invalid = |cause| Invalid(format!("settings file {}: {cause}", path.display()));
        let bytes = text_file::read_limited(path, MAX_FILE_BYTES)
            .map_err(|err| invalid(err.to_string()))?;
        let packaged = Path::new(PACKAGED_FILE).canonicalize().ok();
        let is_packaged = packaged.is_some() && packaged == path.canonicalize().ok();
        let mut file = Self { path: path.to_owned(), is_packaged, ..Self::default() };
        file.parse(&bytes).map_err(invalid)?;
        Ok(file)
    }

    fn parse(&mut self, bytes: &[u8]) -> Result<(), String> {
        let text = text_file::decode_lossy(bytes).map_err(|err| err.to_string())?;
        if text_file::is_utf16(bytes) {
            self.systemd_problems.push("systemd cannot read UTF-16; save it as UTF-8".to_owned());
        }
        // Decoding removes a byte order mark, but systemd takes it as part of the first line.
        let mark = if bytes.starts_with("\u{feff}".as_bytes()) { "\u{feff}" } else { "" };
        let text = format!("{mark}{text}").replace("\r\n", "\n").replace('\r', "\n");
        let mut lines = (1..).zip(text.lines()).peekable();
        while let Some((number, line)) = lines.next() {
            if is_continued_comment(line) && lines.peek().is_some_and(|(_, next)| has_content(next))
            {
                self.warnings.push(format!(
                    "line {number}: systemd before 254 takes the next line as part of this \
                     comment; remove the backslash at its end"
                ));
            }
            let following = lines.by_ref().map(|(_, line)| line);
            self.parse_line(number, line, following)
                .map_err(|why| format!("line {number}: {why}"))?;
        }
        Ok(())
    }

    fn parse_line<'a>(
        &mut self,
        line: usize,
        text: &'a str,
        following: impl Iterator<Item = &'a str>,
    ) -> Result<(), &'static str> {
        if !has_content(text) {
            return Ok(());
        }
        let (left, right) = text.split_once('=').unwrap_or_default();
        let Some(variable) = variable_name(left) else {
            if !self.is_packaged {
                return Err("expected VARIABLE=value, or a comment that starts with #");
            }
            self.warnings.push(format!("line {line} has no effect: expected VARIABLE=value"));
            return Ok(());
        };
        let value = Value::parse(right.trim_start_matches(is_blank), following)?;
        if left.trim_ascii() != variable {
            self.systemd_problems.push(format!(
                "line {line}: systemd ignores {variable}; remove the \"export\", byte order mark \
                 or non-ASCII space beside that name"
            ));
            if self.is_packaged {
                return Ok(());
            }
        }
        if value.has_comment || right.trim_ascii() != right.trim_matches(is_blank) {
            self.systemd_problems.push(format!(
                "line {line}: systemd takes a comment or non-ASCII space as part of the value; \
                 remove it"
            ));
        }
        if value.is_shell_syntax || left.ends_with(is_blank) || right.starts_with(is_blank) {
            self.warnings.push(format!(
                "line {line}: the value is taken literally, but a shell that sources the file \
                 would expand or run a part of it; write {variable}='value'"
            ));
        }
        for earlier in self.assignments.extract_if(.., |it| it.variable == variable) {
            let earlier = earlier.line;
            self.warnings
                .push(format!("line {earlier} has no effect: line {line} sets {variable} again"));
        }
        self.assignments.push(Assignment {
            line,
            variable: variable.to_owned(),
            value: value.text,
        });
        Ok(())
    }

    pub(super) fn get(&self, variable: &str) -> Option<&Assignment> {
        self.assignments.iter().find(|it| it.variable == variable)
    }
}

fn is_blank(character: char) -> bool {
    character.is_whitespace() || matches!(character, '\u{feff}' | '\u{200b}')
}

/// Whether the line is neither blank nor a comment.
fn has_content(line: &str) -> bool {
    line.chars().find(|it| !is_blank(*it)).is_some_and(|first| !matches!(first, '#' | ';'))
}

fn is_continued_comment(line: &str) -> bool {
    let backslashes = line.len() - line.trim_end_matches('\\').len();
    !has_content(line) && backslashes % 2 == 1
}

fn variable_name(text: &str) -> Option<&str> {
    let words: Vec<_> = text.split(is_blank).filter(|word| !word.is_empty()).collect();
    let ([name] | ["export", name]) = words[..] else { return None };
    name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_').then_some(name)
}

/// The right side of an assignment.
#[derive(Default)]
struct Value {
    text: String,
    has_comment: bool,
    is_shell_syntax: bool,
    open_quote: Option<char>,
    /// After unquoted text, systemd takes quotes literally.
    has_unquoted_text: bool,
    /// Unquoted spaces, which count only if more text follows.
    spaces: String,
}

impl Value {
    /// Takes further lines after a backslash and inside quotes.
    fn parse<'a>(
        first: &'a str,
        following: impl Iterator<Item = &'a str>,
    ) -> Result<Self, &'static str> {
        let mut value = Self::default();
        for line in std::iter::once(first).chain(following) {
            if !value.add_line(line) {
                break;
            }
        }
        if value.open_quote.is_some() {
            Err("the closing quote is missing")
        } else if first.starts_with(['“', '”', '‘', '’', '„']) {
            Err("the value has typographic quotes; use ' instead")
        } else if value.text.contains(char::REPLACEMENT_CHARACTER) {
            Err("the value is not UTF-8; save the file as UTF-8")
        } else {
            Ok(value)
        }
    }

    /// Returns whether the value continues on the next line.
    fn add_line(&mut self, line: &str) -> bool {
        let mut characters = line.chars();
        while let Some(character) = characters.next() {
            match (self.open_quote, character) {
                (Some(quote), _) if quote == character => self.open_quote = None,
                (Some('\''), _) => self.push(character),
                (quote, '\\') => {
                    let Some(escaped) = characters.next() else { return true };
                    if quote.is_some() && !"\"\\$`".contains(escaped) {
                        self.push('\\');
                    }
                    self.push(escaped);
                }
                (None, '\'' | '"') if !self.has_unquoted_text => self.open_quote = Some(character),
                (None, '#') if !self.spaces.is_empty() => {
                    self.has_comment = true;
                    break;
                }
                (None, _) if is_blank(character) => self.spaces.push(character),
                (quote, _) => {
                    let special = if quote.is_some() { "$`" } else { "$`;&|<>()~'\"" };
                    self.is_shell_syntax |= special.contains(character);
                    self.push(character);
                }
            }
        }
        if self.open_quote.is_some() {
            self.push('\n');
        }
        self.open_quote.is_some()
    }

    fn push(&mut self, character: char) {
        self.is_shell_syntax |= !self.spaces.is_empty();
        if self.has_unquoted_text {
            self.text += &self.spaces;
        }
        self.spaces.clear();
        self.has_unquoted_text |= self.open_quote.is_none();
        self.text.push(character);
    }
}
