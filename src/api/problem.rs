//! Error responses: problem+json (RFC 9457), with the cause and the remedy.

use std::fmt::Display;

use axum::Json;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::messages::Message;
use super::series::first_names;
use crate::config::Invalid;

pub(crate) const PROBLEM_JSON: &str = "application/problem+json";

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema, thiserror::Error)]
#[error("{detail}")]
pub(crate) struct Problem {
    r#type: String,
    title: String,
    status: u16,
    pub(crate) detail: String,
    /// Set if only these peers, which did not respond, can have what was requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) unanswered: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) restart: Option<Restart>,
    #[serde(flatten)]
    pub(crate) preview: Box<Preview>,
}

/// How to go on with a change whose confirm would fail again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Restart {
    /// Begin with a new preview.
    Preview,
    /// Preview the rest of the reschedule, with its token in `resume`.
    Resume,
}

/// What a cancel by time range would cancel. Absent from other errors.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct Preview {
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub(crate) count: usize,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) samples: Vec<Message>,
    /// The names of the series among the messages. The cancel ends them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) series: Vec<String>,
    /// How many of the messages have replaced an earlier one.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub(crate) replacing: u64,
    /// The confirmation token for cancelling exactly these messages.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) confirm: String,
    /// More messages match than one request cancels.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub(crate) more: bool,
}

impl Preview {
    pub(crate) fn and(mut self, other: Self) -> Self {
        self.count += other.count;
        self.replacing = self.replacing.saturating_add(other.replacing);
        self.more |= other.more;
        self.series.extend(other.series);
        self.samples.extend(other.samples);
        Self { confirm: format!("{},{}", self.confirm, other.confirm), ..self }
    }
}

/// What the preview of a cancel says if `count` matches have replaced an earlier message.
pub(crate) fn replacing_notice(count: u64) -> Option<String> {
    (count > 0).then(|| {
        format!(
            "Matches that have replaced an earlier message: {count}. The cancel leaves their names \
             without any message. To bring the earlier ones back, import an export that has them \
             with --restore-replaced, within 55 minutes of the cancel."
        )
    })
}

impl From<Preview> for Problem {
    fn from(preview: Preview) -> Self {
        let Preview { count, confirm, more, series, replacing, .. } = &preview;
        let series = match series.len() {
            0 => String::new(),
            count => format!(" This ends {count} series for good: {}.", first_names(series.iter())),
        };
        let replacing = replacing_notice(*replacing).map(|it| format!(" {it}")).unwrap_or_default();
        let more = if *more { " (more remain for another request)" } else { "" };
        // Clients match the phrase before the token.
        let detail = format!(
            "matching messages: {count}{more}.{series}{replacing} Nothing was cancelled yet: repeat it with confirm={confirm}"
        );
        Self { preview: Box::new(preview), ..Self::new(StatusCode::CONFLICT, detail) }
    }
}

impl Problem {
    pub(crate) fn new(status: StatusCode, detail: impl Display) -> Self {
        Self {
            r#type: "about:blank".to_owned(),
            title: status.canonical_reason().unwrap_or_default().to_owned(),
            status: status.as_u16(),
            detail: detail.to_string(),
            unanswered: Vec::new(),
            restart: None,
            preview: Box::default(),
        }
    }

    /// A field of the request is invalid.
    pub(crate) fn of(field: &str, cause: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, format!("{field}: {cause}"))
    }

    pub(crate) fn forbidden(detail: impl Display) -> Self {
        Self::new(StatusCode::FORBIDDEN, detail)
    }

    pub(crate) fn conflict(detail: impl Display) -> Self {
        Self::new(StatusCode::CONFLICT, detail)
    }

    pub(crate) fn not_found(detail: impl Display) -> Self {
        Self::new(StatusCode::NOT_FOUND, detail)
    }

    pub(crate) fn internal(detail: impl Display) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, detail)
    }

    pub(crate) fn unavailable(detail: impl Display) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, detail)
    }

    pub(crate) fn in_field(field: &'static str) -> impl FnOnce(Invalid) -> Self {
        move |Invalid(cause)| Self::of(field, cause)
    }

    pub(crate) fn with_restart(self, restart: Restart) -> Self {
        Self { restart: Some(restart), ..self }
    }

    pub(crate) fn status(&self) -> StatusCode {
        StatusCode::from_u16(self.status).unwrap_or(StatusCode::BAD_GATEWAY)
    }

    pub(crate) fn is_not_found(&self) -> bool {
        self.status() == StatusCode::NOT_FOUND
    }

    pub(crate) fn is_preview(&self) -> bool {
        !self.preview.confirm.is_empty()
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        (self.status(), [(CONTENT_TYPE, PROBLEM_JSON)], Json(self)).into_response()
    }
}
