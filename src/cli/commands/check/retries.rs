//! Shows to which consumer groups `--retry-delays` applies, and to which topics `--max-pending`.

use super::{CheckReport, Checker};
use crate::acl::Acl;
use crate::config::Settings;
use crate::config::adoption::Mode;
use crate::remoting::code::request::SEND_MESSAGE_V2;
use crate::remoting::command::Command;
use crate::remoting::send::{RETRY_PREFIX, SendField};
use crate::upstream::settings::broker_config::{BrokerAclMode, BrokerConfig};

const SUBJECT: &str = "--retry-delays";

pub(super) async fn check_patterns(checker: &Checker<'_>, acl: &Acl, name_servers: &[String]) {
    let Checker { report, settings, .. } = checker;
    if !settings.retry_delays.is_enabled() && !settings.max_pending.is_enabled() {
        return;
    }
    let Some(topics) = checker.name_servers(name_servers).topics().await else {
        return report.warn("patterns", "not checked, because no name server lists its topics");
    };
    let topics: Vec<_> = topics.iter().map(String::as_str).collect();
    if settings.retry_delays.is_enabled() {
        check_groups(report, settings, acl, &topics);
    }
    for pattern in settings.max_pending.unused_patterns(&topics) {
        let advice = "check its spelling, namespace and position, or create the topic";
        report.warn("--max-pending", format!("{pattern} applies to no topic; {advice}"));
    }
}

/// A group has a retry topic once one of its consumers has connected.
fn check_groups(report: &CheckReport, settings: &Settings, acl: &Acl, topics: &[&str]) {
    let delays = &settings.retry_delays;
    if settings.adoption.mode == Mode::Observe {
        return report.warn(SUBJECT, "has no effect with --mode observe");
    } else if !settings.journal.is_enabled {
        report.warn(SUBJECT, "without a journal, held retries depend on this proxy's disk");
    }
    let mut groups: Vec<_> = topics.iter().filter_map(|it| it.strip_prefix(RETRY_PREFIX)).collect();
    groups.sort_unstable();
    for group in &groups {
        let Some(schedule) = delays.of(group.as_bytes()) else { continue };
        let subject = format!("retries of {}", group.escape_debug());
        let topic = format!("{RETRY_PREFIX}{group}");
        if settings.adoption.skipped.matches(topic.as_bytes()) {
            report.warn(&subject, "they get the broker's delay, because of --skip-topics");
        } else if let Some(needed) = acl.own_account_needs(&retry_send(group, &topic)) {
            let cause =
                format!("with ACL, they get the broker's delay; --access-key needs {needed}");
            report.warn(&subject, cause);
        } else {
            report.pass(&subject, schedule);
        }
    }
    for pattern in delays.unused_patterns(&groups) {
        let advice = "check its spelling, namespace and position, or start a consumer";
        report.warn(SUBJECT, format!("{pattern} applies to no consumer group; {advice}"));
    }
}

/// The fields of a held retry that its authorization depends on.
fn retry_send(group: &str, topic: &str) -> Command {
    let key = |field: SendField| field.key(SEND_MESSAGE_V2);
    let fields = [(key(SendField::ProducerGroup), group), (key(SendField::Topic), topic)];
    Command::request(SEND_MESSAGE_V2, &fields, bytes::Bytes::new())
}

pub(super) fn check_acl(checker: &Checker<'_>, name: &str, config: &BrokerConfig) {
    let Checker { report, settings, .. } = checker;
    let can_sign = settings.acl.rules.is_some() && settings.acl.own.is_some();
    let cause = match config.acl {
        _ if !settings.retry_delays.is_enabled() => return,
        _ if config.has_acl_v2 => "which has ACL 2.0",
        BrokerAclMode::Enforced(_) if !can_sign => "without --acl file and --access-key",
        _ => return,
    };
    report.warn(SUBJECT, format!("has no effect for broker {name}, {cause}"));
}
