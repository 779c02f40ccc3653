//! Checks a broker's release and delay levels.

use super::{CheckReport, REQUEST_TIMEOUT};
use crate::config::{Settings, format_levels};
use crate::metrics::Metrics;
use crate::upstream::broker_config::DelayLevels;
use crate::upstream::client::Client;
use crate::upstream::connect_options::ConnectOptions;

/// The caller reports connection errors.
pub(super) async fn check_settings(
    report: &CheckReport,
    name: &str,
    address: &str,
    options: &ConnectOptions,
    settings: &Settings,
) {
    let connected = Client::connect_with(address, REQUEST_TIMEOUT, &Metrics::new(), options).await;
    let Ok(client) = connected else { return };
    let Ok(config) = client.broker_config(REQUEST_TIMEOUT).await else { return };
    let subject = format!("settings of broker {name}");
    let warnings = config.warnings(settings.own_levels());
    for warning in &warnings {
        report.warn(&subject, warning);
    }
    let kind = config.kind;
    match &config.levels {
        _ if !warnings.is_empty() => {}
        DelayLevels::Table(levels) => {
            report.pass(&subject, format!("{kind}, delay levels {}", format_levels(levels)));
        }
        DelayLevels::NotReadYet => report.warn(&subject, "not checked: the broker is busy"),
        DelayLevels::Unavailable => report.warn(
            &subject,
            format!("{kind}; its delay levels and limits cannot be read, so they are not checked"),
        ),
    }
}
