//! Lets `--topic` stand in for the positional topic of any command.
//!
//! Clap assigns positional arguments by their index, so one definition cannot parse both
//! `rate Orders 100` and `rate --topic Orders 100`. The help shows the first form and the flag. A
//! command line with the flag is parsed by a definition whose topic is not positional.

use std::ffi::OsString;

use clap::{Arg, Command};

use crate::config::Invalid;

const TOPIC: &str = "topic";
const FLAG_ID: &str = "topic_flag";

fn has_positional_topic(command: &Command) -> bool {
    command.get_positionals().any(|arg| arg.get_id().as_str() == TOPIC)
}

/// Adds the flag beside a positional topic.
pub(super) fn add(command: Command) -> Command {
    if !has_positional_topic(&command) {
        return command;
    }
    let help = "The topic, in place of the argument";
    command.arg(Arg::new(FLAG_ID).long(TOPIC).value_name("TOPIC").help(help))
}

/// Turns a positional topic into the flag.
pub(super) fn replace_positional(command: Command) -> Command {
    if !has_positional_topic(&command) {
        return command;
    }
    command.mut_arg(TOPIC, |arg| arg.long(TOPIC))
}

/// Whether `args` have the flag of [`add`]. Fails if they also have the positional topic. Ignores
/// other errors, which the full parse reports later.
pub(super) fn is_given(root: &Command, args: &[OsString]) -> Result<bool, Invalid> {
    let matches = root.clone().ignore_errors(true).try_get_matches_from(args).unwrap_or_default();
    let Some((name, given)) = matches.subcommand() else { return Ok(false) };
    let Some(command) = root.find_subcommand(name) else { return Ok(false) };
    let has = |wanted: &str| given.ids().any(|id| id.as_str() == wanted);
    if !has(FLAG_ID) {
        return Ok(false);
    }
    if command.get_positionals().all(|arg| has(arg.get_id().as_str())) {
        let cause = "the topic is given both as an argument and with --topic; remove one of them";
        return Err(Invalid(cause.to_owned()));
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{EXIT_USAGE, command, exit_code, parse_command};

    fn parse(line: &str) -> Result<String, clap::Error> {
        let line = format!("x {line} --settings /dev/null");
        let (parsed, _) = parse_command(line.split_whitespace().map(OsString::from))?;
        Ok(format!("{parsed:?}"))
    }

    #[test]
    fn every_command_with_a_positional_topic_has_the_flag() {
        let mut commands = vec![command()];
        while let Some(command) = commands.pop() {
            let takes_topic = command.get_positionals().any(|arg| {
                let names = format!("{} {:?}", arg.get_id(), arg.get_value_names());
                names.to_lowercase().contains(TOPIC)
            });
            let has_flag = command.get_arguments().any(|arg| arg.get_long() == Some(TOPIC));
            assert!(has_flag || !takes_topic, "{} lacks --topic", command.get_name());
            commands.extend(command.get_subcommands().cloned());
        }
    }

    #[test]
    fn the_flag_means_the_same_as_the_argument_and_excludes_it() {
        for (name, rest) in [
            ("pause", "--for 2h"),
            ("resume", ""),
            ("skip", "--name job"),
            ("run", "--name job"),
            ("rate", "100"),
            ("rate", "--json off"),
            ("quota", "100"),
            ("audit", "--namesrv a:1"),
        ] {
            let expected = parse(&format!("{name} Orders {rest}")).unwrap();
            assert_eq!(parse(&format!("{name} --topic Orders {rest}")).unwrap(), expected);
            assert_eq!(parse(&format!("{name} {rest} --topic=Orders")).unwrap(), expected);
            for both in [format!("Orders {rest} --topic T"), format!("--topic T Orders {rest}")] {
                let error = parse(&format!("{name} {both}")).unwrap_err();
                assert_eq!(exit_code(&error), EXIT_USAGE);
                assert!(error.to_string().contains("remove one of them"), "{error}");
            }
            assert!(parse(&format!("{name} {rest}")).is_err(), "{name}");
        }
    }
}
