//! Combines the sources of settings. In order of precedence: flags, the environment, a settings
//! file, and the values derived from `--group`.
//!
//! Clap knows only the first two. The others become further arguments, so that the same parsers and
//! rules apply to them.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::error::{ContextKind, ContextValue};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

use super::ENV_PREFIX;
use super::group::{FlagValues, with_derived};
use super::settings_file::{PACKAGED_DATA_DIR, PACKAGED_FILE, SettingsFile};
use crate::config::Invalid;

/// The prefixes of variables that the runtime or the C library reads.
const RUNTIME_VARIABLES: [&str; 8] =
    ["RUST_", "TZ", "LANG", "LC_", "LD_", "TMPDIR", "MALLOC_", "_RJEM_"];

/// Adds the flags that are not part of a command's own options.
pub(super) fn add_flags(command: Command) -> Command {
    let flag = |name: &'static str| as_setting(Arg::new(name).long(name));
    let settings = flag("settings")
        .value_name("FILE")
        .value_parser(value_parser!(PathBuf))
        .help_heading(None::<&str>)
        .help(
            "File of VARIABLE=value lines; flags and the environment take precedence. /dev/null \
             means none [default: /etc/default/rocketmq-timer-proxy, but none for `serve` or with \
             --namesrv]",
        );
    let group = flag("group")
        .value_name("NAME=HOST,NAME=HOST")
        .help_heading("High availability")
        .help(
            "All 1 to 16 proxies that stand by for each other; HOST:PORT gives another admin port. \
             Needs --name and --admin-token-file. Sets --standby-for, --peers, --listen, \
             --advertise, --admin, --lame-duck 40s and --on-store-failure exit, unless they are given",
        );
    let local_time = as_setting(Arg::new("local-time").long("local-time").action(ArgAction::SetTrue))
        .value_name("BOOL")
        .help("Print times in this machine's time zone, or that of TZ, instead of UTC. JSON is not affected");
    match command.get_name() {
        "bench" | "bench-child" | "completions" | "man" => command,
        "serve" | "check" => command.arg(settings).arg(group),
        _ => command.arg(settings).arg(local_time),
    }
}

/// Gives a flag its variable. A switch also accepts `=false`, which overrides the variable.
pub(super) fn as_setting(flag: Arg) -> Arg {
    let variable = variable_of(flag.get_long().unwrap_or_default());
    let flag = flag.env(variable).hide_env_values(true);
    if !matches!(flag.get_action(), ArgAction::SetTrue) {
        return flag;
    }
    flag.num_args(0..=1).require_equals(true).default_value("false").default_missing_value("true")
}

#[derive(Debug, Default)]
pub(crate) struct Sources {
    /// The flags, of any command, that have a variable.
    known: BTreeSet<String>,
    /// The subset of `known` that the current command accepts.
    accepted: BTreeSet<String>,
    subcommand: String,
    pub(super) flags: FlagValues,
    pub(super) environment: FlagValues,
    pub(super) file: Option<SettingsFile>,
    /// Why the packaged file exists but is not used.
    pub(super) unusable_file: Option<Invalid>,
}

impl Sources {
    /// Ignores errors in `args`, which the full parse reports later.
    pub(super) fn read(command: &Command, args: &[OsString]) -> Result<Self, Invalid> {
        let matches = command.clone().ignore_errors(true).try_get_matches_from(args);
        let matches = matches.unwrap_or_default();
        let Some((name, given)) = matches.subcommand() else { return Ok(Self::default()) };
        let accepted: BTreeSet<_> =
            command.find_subcommand(name).into_iter().flat_map(flags_with_variable).collect();
        if !accepted.contains("settings") {
            return Ok(Self::default());
        }
        let known: BTreeSet<_> = command.get_subcommands().flat_map(flags_with_variable).collect();
        let environment = known.iter().filter_map(|flag| {
            Some((
                flag.clone(),
                std::env::var_os(variable_of(flag))?.to_string_lossy().into_owned(),
            ))
        });
        let mut sources = Self {
            environment: environment.collect(),
            flags: command_line_values(given),
            subcommand: name.to_owned(),
            known,
            accepted,
            ..Self::default()
        };
        match given.get_one::<PathBuf>("settings") {
            Some(path) => sources.file = Some(SettingsFile::read(path)?),
            None => sources.read_packaged_file()?,
        }
        Ok(sources)
    }

    fn read_packaged_file(&mut self) -> Result<(), Invalid> {
        let is_wanted = match self.subcommand.as_str() {
            "serve" => false,
            // It must check what `serve` would run with the same arguments.
            "check" => !self.is_given("namesrv"),
            _ => !self.flags.contains_key("namesrv"),
        };
        if is_wanted && Path::new(PACKAGED_FILE).exists() {
            match SettingsFile::read(Path::new(PACKAGED_FILE)) {
                Ok(file) => self.file = Some(file),
                Err(cause) if self.subcommand == "check" => return Err(cause),
                Err(cause) => self.unusable_file = Some(cause),
            }
        }
        Ok(())
    }

    /// Whether a flag or the environment has this setting.
    pub(super) fn is_given(&self, flag: &str) -> bool {
        self.flags.contains_key(flag) || self.environment.contains_key(flag)
    }

    pub(super) fn is_set(&self, flag: &str) -> bool {
        self.is_given(flag) || self.file_value(&variable_of(flag)).is_some()
    }

    pub(super) fn is_packaged(&self) -> bool {
        self.file.as_ref().is_some_and(|file| file.is_packaged)
    }

    pub(super) fn file_value(&self, variable: &str) -> Option<&str> {
        Some(&self.file.as_ref()?.get(variable)?.value)
    }

    pub(super) fn file_values(&self) -> FlagValues {
        let value =
            |flag: &String| Some((flag.clone(), self.file_value(&variable_of(flag))?.to_owned()));
        let mut values: FlagValues = self.known.iter().filter_map(value).collect();
        values.remove("settings");
        if self.is_packaged() {
            values.entry("data-dir".to_owned()).or_insert_with(|| PACKAGED_DATA_DIR.to_owned());
        }
        values
    }

    /// The settings of this host's proxy: the file, overridden by the environment.
    pub(super) fn host_values(&self) -> FlagValues {
        self.file_values().into_iter().chain(self.environment.clone()).collect()
    }

    pub(super) fn uses_local_time(&self) -> bool {
        let values = self.host_values();
        self.flags.get("local-time").or(values.get("local-time")).is_some_and(|it| it == "true")
    }

    /// Adds arguments for the settings that clap does not find by itself.
    pub(super) fn complete(&self, mut args: Vec<OsString>) -> Result<Vec<OsString>, Invalid> {
        let mut values = self.host_values();
        let mut added = Vec::new();
        match self.subcommand.as_str() {
            "serve" | "check" => {
                values.extend(self.flags.clone());
                values = with_derived(values)?;
                values.retain(|flag, _| self.accepted.contains(flag) && !self.is_given(flag));
                added.extend(values.iter().map(|(flag, value)| format!("--{flag}={value}")));
            }
            "audit" if !self.is_given("namesrv") => {
                added.extend(values.get("namesrv").map(|it| format!("--namesrv={it}")));
            }
            "send" if !self.flags.contains_key("namesrv") => {
                values = match with_derived(values) {
                    Err(cause) if self.is_given("settings") => return Err(cause),
                    values => values.unwrap_or_default(),
                };
                let listen = values.get("listen").filter(|_| !self.is_given("listen"));
                added.extend(listen.map(|it| format!("--namesrv={it}")));
                let needs_tls = values.get("tls").is_some_and(|mode| mode == "required");
                added.extend(
                    (needs_tls && !self.flags.contains_key("tls")).then(|| "--tls".to_owned()),
                );
            }
            "inspect" | "verify" if !self.flags.contains_key("dir") => {
                added.extend(values.remove("data-dir"))
            }
            _ => {}
        }
        let after_subcommand = args.len().min(2);
        args.splice(after_subcommand..after_subcommand, added.into_iter().map(OsString::from));
        Ok(args)
    }

    /// Adds tips about the settings file to a usage error.
    pub(super) fn explain(&self, mut error: clap::Error) -> clap::Error {
        let mut tips = Vec::from_iter(self.unusable_file.as_ref().map(Invalid::to_string));
        let arguments =
            error.get(ContextKind::InvalidArg).map(ToString::to_string).unwrap_or_default();
        let flags = arguments.split([' ', '[']).filter_map(|word| word.strip_prefix("--"));
        let mut flags = flags.filter(|flag| self.accepted.contains(*flag) && !self.is_given(flag));
        if let Some(file) = self.file.as_ref().filter(|_| self.accepted.contains("group"))
            && let Some(variable) = flags.next().map(variable_of)
        {
            let path = file.path.display();
            tips.push(match file.get(&variable) {
                Some(assignment) => format!("see {variable} in {path}, line {}", assignment.line),
                None => format!("{path} does not set {variable}"),
            });
            tips.extend(self.systemd_problems().into_iter().chain(self.file_warnings()));
        }
        if !tips.is_empty() {
            let tips = tips.into_iter().map(Into::into).collect();
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
        }
        error
    }

    /// Why the service would not get the settings that its file appears to have.
    pub(super) fn systemd_problems(&self) -> Vec<String> {
        let Some(file) = self.file.as_ref().filter(|file| file.is_packaged) else {
            return Vec::new();
        };
        file.systemd_problems.iter().map(|it| format!("{}: {it}", file.path.display())).collect()
    }

    /// Warnings for lines of the file that have no effect, or an unexpected one.
    pub(super) fn file_warnings(&self) -> Vec<String> {
        let Some(file) = &self.file else { return Vec::new() };
        let ignored = file.assignments.iter().filter_map(|it| {
            let reason = self.reason_to_ignore(&it.variable, &it.value)?;
            Some(format!("line {} has no effect: {reason}", it.line))
        });
        let warnings = file.warnings.iter().cloned().chain(ignored);
        warnings.map(|warning| format!("{}: {warning}", file.path.display())).collect()
    }

    fn reason_to_ignore(&self, variable: &str, value: &str) -> Option<String> {
        let Some(flag) = self.known.iter().find(|flag| variable_of(flag) == variable) else {
            let is_exported =
                self.is_packaged() && RUNTIME_VARIABLES.iter().any(|it| variable.starts_with(it));
            return (!is_exported && variable != "RUST_LOG")
                .then(|| self.describe_unknown(variable));
        };
        match (self.flags.get(flag), self.environment.get(flag)) {
            _ if flag == "settings" => Some("a settings file cannot include another".to_owned()),
            _ if flag == "local-time" && value.parse::<bool>().is_err() => {
                Some("expected true or false".to_owned())
            }
            (Some(other), _) if other != value => Some(format!("--{flag} overrides it")),
            (None, Some(other)) if other != value => {
                Some(format!("{variable} in the environment overrides it"))
            }
            _ => None,
        }
    }

    pub(super) fn describe_unknown(&self, variable: &str) -> String {
        const MAX_EDITS: usize = 3;
        let upper = variable.to_ascii_uppercase();
        let prefixed = format!("{ENV_PREFIX}{upper}");
        let edits = |known: &String| {
            strsim::levenshtein(known, &upper).min(strsim::levenshtein(known, &prefixed))
        };
        let closest = self.known.iter().map(|flag| variable_of(flag)).min_by_key(edits);
        match closest.filter(|known| edits(known) <= MAX_EDITS) {
            Some(known) => format!("{variable} matches no flag; did you mean {known}?"),
            None => format!("{variable} matches no flag; `serve --help` lists the variables"),
        }
    }
}

fn variable_of(flag: &str) -> String {
    format!("{ENV_PREFIX}{}", flag.to_ascii_uppercase().replace('-', "_"))
}

fn flags_with_variable(command: &Command) -> impl Iterator<Item = String> {
    let arguments = command.get_arguments().filter(|arg| arg.get_env().is_some());
    arguments.filter_map(Arg::get_long).map(str::to_owned)
}

fn command_line_values(matches: &ArgMatches) -> FlagValues {
    let ids = matches.ids().map(clap::Id::as_str);
    let given = ids.filter(|id| matches.value_source(id) == Some(ValueSource::CommandLine));
    let value = |id| matches.get_raw(id).and_then(|mut values| values.next()).unwrap_or_default();
    given.map(|id| (id.replace('_', "-"), value(id).to_string_lossy().into_owned())).collect()
}
