//! Reads this broker's buffer of recent transaction state transitions, for the server-sent event
//! stream (`routes::events`).

use std::collections::BTreeMap;

use coordinator::volume::format::HistoryLine;

use crate::app::App;

/// A client's position: the next sequence number to read, by broker ID. It is sent as the event ID.
pub(crate) type Cursor = BTreeMap<i32, u64>;

/// A broker's ID, its transitions, and the sequence number of its next transition.
pub(crate) type BrokerEvents = (i32, Vec<HistoryLine>, u64);

/// This broker's transitions from its position in `cursor`, or from `default_from` if it has none.
/// Returns `None` at shutdown.
pub(crate) fn local_events(app: &App, cursor: &Cursor, default_from: u64) -> Option<BrokerEvents> {
    let broker = app.gateway.broker();
    let from = cursor.get(&broker).copied().unwrap_or(default_from);
    let (lines, next) = app.gateway.data().events(from)?;
    Some((broker, lines, next))
}
