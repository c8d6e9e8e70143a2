//! Reads this broker's buffer of state transitions.

use std::collections::BTreeMap;

use coordinator::volume::format::HistoryLine;

use crate::app::App;

/// The next sequence number of each broker. As text, it is the id of an event.
pub(crate) type Cursor = BTreeMap<i32, u64>;

pub(crate) type BrokerEvents = (i32, Vec<HistoryLine>, u64);

/// A broker's transitions and its next sequence number. A broker that the cursor does not name
/// yields what it has from `default_from` on.
pub(crate) fn local_events(app: &App, cursor: &Cursor, default_from: u64) -> Option<BrokerEvents> {
    let broker = app.txns.broker();
    let from = cursor.get(&broker).copied().unwrap_or(default_from);
    let (lines, next) = app.txns.data().events(from)?;
    Some((broker, lines, next))
}
