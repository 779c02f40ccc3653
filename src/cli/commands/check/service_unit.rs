//! Reports where the packaged service sees other settings or files than `check` does.

use std::path::Path;

use super::CheckReport;
use crate::cli::settings_file::{PACKAGED_DATA_DIR, PACKAGED_FILE};
use crate::cli::sources::Sources;

/// What `ProtectHome` and `PrivateTmp` hide from the service.
const HIDDEN_DIRECTORIES: [&str; 5] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp"];

pub(super) fn check(report: &CheckReport, sources: &Sources) {
    if sources.file.is_none() && Path::new(PACKAGED_FILE).exists() {
        let cause = "is not checked, because a flag or this shell sets --namesrv";
        report.warn("settings", format!("the service's file {PACKAGED_FILE} {cause}"));
    }
    if !sources.is_packaged() {
        return;
    }
    let values = sources.file_values();
    let is_for_commands = |flag: &str| matches!(flag, "settings" | "local-time" | "token-file");
    for flag in sources.environment.keys() {
        if !values.contains_key(flag) && !is_for_commands(flag) {
            let cause = format!("only this shell sets it; the service needs it in {PACKAGED_FILE}");
            report.warn(&format!("--{flag}"), cause);
        }
    }
    for (flag, value) in values.iter().filter(|(flag, _)| !is_for_commands(flag)) {
        if let Some(problem) = sandbox_problem(flag, Path::new(value)) {
            report.warn(&format!("--{flag}"), problem);
        }
    }
}

/// Why the unit's sandbox would block this path. Drop-in files are not considered.
fn sandbox_problem(flag: &str, path: &Path) -> Option<String> {
    if let Some(hidden) = HIDDEN_DIRECTORIES.iter().find(|it| path.starts_with(it)) {
        return Some(format!(
            "the systemd unit hides {hidden} from the service; use another place"
        ));
    }
    (flag == "data-dir" && !path.starts_with(PACKAGED_DATA_DIR)).then(|| {
        format!(
            "the service can write there only with ReadWritePaths={}; unless you have, add that \
             with `systemctl edit rocketmq-timer-proxy`",
            path.display()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_outside_the_sandbox_are_reported() {
        let problem = |flag, path| sandbox_problem(flag, Path::new(path)).unwrap_or_default();
        assert_eq!(problem("data-dir", PACKAGED_DATA_DIR), "");
        assert_eq!(problem("tls-cert", "/homes/cert.pem"), "");
        assert!(problem("tls-cert", "/home/cert.pem").contains("hides /home"));
        assert!(problem("data-dir", "/data/timers").contains("ReadWritePaths=/data/timers"));
    }
}
