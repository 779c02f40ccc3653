//! Previews a range of due times: a selection that ends after its earliest messages.

use super::Selection;
use super::search::PreviewPin;
use crate::api::changes::Changed;
use crate::api::messages::MatchedBy;
use crate::api::problem::Preview;
use crate::store::{LookupError, LossKind, Place, RequestId};
use crate::timers::target::Target;
use crate::timers::timer::Timer;
use crate::timers::{MAX_MESSAGES, Operation, TimerError, TimerService};

const MAX_SAMPLES: usize = 10;

pub(crate) enum RangePreview {
    /// The result of a cancel.
    Empty(Changed),
    Matches {
        /// Without its token.
        preview: Preview,
        pin: PreviewPin,
        /// The first message that is left for another request.
        end: Option<Place>,
    },
}

impl TimerService {
    /// `selection` has a topic, and no criteria.
    pub(crate) async fn preview_range(
        &self,
        request: RequestId,
        selection: &Selection,
        handover_mark: u32,
    ) -> Result<RangePreview, TimerError> {
        let view = self.store.current();
        let page = view.preview_page(request, &selection.filter, MAX_MESSAGES + 1).await?;
        let (mut records, losses) = (page.records, page.losses);
        let pin = PreviewPin::new(page.begun, handover_mark);
        // Ignore unindexed records: they are never delivered, and would fail every range.
        if let Some(loss) = losses.iter().find(|loss| loss.kind != LossKind::Unindexed) {
            let cause = format!("{loss}. Nothing was cancelled: give a range without that time");
            return Err(LookupError::Io(cause).into());
        }
        let end = records.get(MAX_MESSAGES).map(|it| (it.held.hold.due_ms, it.lsn));
        if let Some(end) = end {
            records.truncate(MAX_MESSAGES);
            self.store.previews().truncate(pin.id(), end);
        }
        records.retain(|it| it.lsn < pin.log_end());
        if records.is_empty() {
            records = self.rescheduled_since(selection, pin).await?;
        }
        if records.is_empty() && end.is_none() {
            self.store.previews().end(pin.id());
            return Ok(RangePreview::Empty(self.confirm_empty(selection).await?));
        }
        let holds = records.iter().map(|it| &it.held.hold);
        let series =
            holds.filter(|it| it.is_series()).filter_map(|it| it.name()).map(Into::into).collect();
        let replacing = records.iter().filter(|it| it.held.hold.has_replaced()).count() as u64;
        let (count, more) = (records.len(), end.is_some());
        let first = records.into_iter().take(MAX_SAMPLES);
        let samples = first.map(|it| Timer::from(it).describe(self.now_ms())).collect();
        let preview = Preview { count, samples, series, replacing, more, ..Preview::default() };
        Ok(RangePreview::Matches { preview, pin, end })
    }

    /// Fails if a message may have been missed.
    async fn confirm_empty(&self, selection: &Selection) -> Result<Changed, TimerError> {
        let topic = selection.filter.topic.as_deref().unwrap_or_default();
        let mut targets = [Target::due_times(topic, selection.filter.due_ms.clone())];
        self.check_not_shared(&mut targets, &<_>::default()).await;
        self.check_after_lookup(&mut targets).await;
        targets[0].check()?;
        Ok(Changed::new(MatchedBy::Filter, self.results_of(Operation::Inspect, &targets[0], [])))
    }
}
