//! Filters, sorts and paginates the list of transactional IDs. Each broker builds a page of the IDs
//! that it coordinates, and the pages are merged. The event stream uses the same filters.

use std::collections::BTreeMap;

use axum::http::Uri;
use coordinator::machine::txn::{TxnEntry, TxnState, view_of};
use coordinator::volume::format::HistoryLine;

use super::remote::Query;
use crate::app::App;
use crate::model::{SlotGapView, Source, Transaction, TransactionList, is_active, reported_state};
use crate::params::{Page, PageParams, Params, SortKey};
use crate::problem::Problem;
use crate::views::{IdPattern, TxnViews};

const FILTERS: [&str; 14] = [
    "state",
    "producer_id",
    "id_pattern",
    "id_prefix",
    "topic",
    "partition",
    "group",
    "coordinator",
    "min_age_ms",
    "overdue",
    "sort",
    "page_size",
    "page_token",
    "id_contains",
];

/// How a list is sorted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    Id,
    /// The longest open first; IDs without an active transaction last.
    Age,
    /// The most recently changed first.
    Updated,
}

impl Order {
    fn name(self) -> &'static str {
        match self {
            Self::Id => "id",
            Self::Age => "-age",
            Self::Updated => "-updated",
        }
    }

    /// `active_since` is the start of a transaction that has not completed.
    fn rank(self, active_since: Option<i64>, updated_ms: i64) -> i64 {
        match self {
            Self::Id => 0,
            Self::Age => active_since.unwrap_or(i64::MAX),
            Self::Updated => updated_ms.saturating_neg(),
        }
    }

    fn read(params: &Params) -> Result<Self, Problem> {
        match params.single("sort")? {
            None | Some("id") => Ok(Self::Id),
            Some("-age") => Ok(Self::Age),
            Some("-updated") => Ok(Self::Updated),
            Some(_) => Err(Problem::invalid("sort", "must be id, -age or -updated")),
        }
    }
}

/// The filters of a list of transactional IDs.
pub(crate) struct Filter {
    id: Option<String>,
    states: Vec<TxnState>,
    producers: Vec<i64>,
    pattern: Option<IdPattern>,
    prefix: Option<String>,
    contains: Option<String>,
    topic: Option<String>,
    partition: Option<i32>,
    group: Option<String>,
    coordinator: Option<i32>,
    min_age_ms: Option<i64>,
    overdue: bool,
    order: Order,
    page: PageParams,
}

impl Filter {
    pub(crate) fn read(uri: &Uri, known: &[&str], views: &dyn TxnViews) -> Result<Self, Problem> {
        let params = Params::read(uri, known)?;
        let text = |name| Ok::<_, Problem>(params.single(name)?.map(str::to_owned));
        let mut states = Vec::new();
        for name in params.all("state") {
            let names = TxnState::ALL.map(TxnState::name).join(", ");
            let state = TxnState::from_name(name);
            let invalid = || Problem::invalid("state", format!("must be one of {names}"));
            states.push(state.ok_or_else(invalid)?);
        }
        let order = Order::read(&params)?;
        let pattern = params.single("id_pattern")?.filter(|text| !text.is_empty());
        let pattern = pattern.map(|text| {
            let pattern = views.id_pattern(text);
            pattern.map_err(|reason| Problem::invalid("id_pattern", reason))
        });
        let partition = params.number("partition")?;
        let topic = text("topic")?;
        if partition.is_some() && topic.is_none() {
            return Err(Problem::invalid(
                "partition",
                "requires the topic parameter",
            ));
        }
        Ok(Self {
            id: text("transactional_id")?,
            states,
            producers: params.numbers("producer_id")?,
            pattern: pattern.transpose()?,
            prefix: text("id_prefix")?,
            contains: text("id_contains")?,
            topic,
            partition,
            group: text("group")?,
            coordinator: params.number("coordinator")?,
            min_age_ms: params.signed("min_age_ms")?.filter(|age| *age >= 0),
            overdue: params.flag("overdue")?,
            order,
            page: params.page(order.name())?,
        })
    }

    fn matches_id(&self, id: &str, state: TxnState, pid: i64) -> bool {
        (self.states.is_empty() || self.states.contains(&state))
            && (self.producers.is_empty() || self.producers.contains(&pid))
            && self.id.as_ref().is_none_or(|wanted| wanted == id)
            && self.pattern.as_ref().is_none_or(|is_match| is_match(id))
            && self.prefix.as_ref().is_none_or(|it| id.starts_with(it))
            && self.contains.as_ref().is_none_or(|it| id.contains(it))
    }

    pub(crate) fn matches_transition(&self, line: &HistoryLine) -> bool {
        let has_topic = |topic: &String| {
            let numbers = line.partitions.iter().find(|it| it.topic == *topic);
            numbers.is_some_and(|it| self.partition.is_none_or(|n| it.partitions.contains(&n)))
        };
        self.matches_id(&line.transactional_id, line.to, line.pid)
            && self.topic.as_ref().is_none_or(has_topic)
            && self
                .group
                .as_ref()
                .is_none_or(|it| line.groups.contains(it))
    }

    fn matches(&self, id: &str, entry: &TxnEntry, now_ms: i64) -> bool {
        // While other brokers have markers to write, match the transaction that those belong to.
        let pending = entry.awaits_markers().then(|| view_of(entry));
        let (pid, partitions, groups) = match &pending {
            Some(txn) => (txn.pid, &txn.partitions, &txn.groups),
            None => (entry.pid, &entry.partitions, &entry.groups),
        };
        let has_topic = |topic: &String| {
            let numbers = partitions.get(topic.as_str());
            let number = self.partition;
            numbers.is_some_and(|has| number.is_none_or(|number| has.contains(&number)))
        };
        // An id that never began passes, as with Kafka's duration filter.
        let is_old_enough = |min: i64| {
            entry
                .start_ms
                .is_none_or(|at| now_ms.saturating_sub(at) > min)
        };
        self.matches_id(id, reported_state(entry), pid.0)
            && self.topic.as_ref().is_none_or(has_topic)
            && self
                .group
                .as_ref()
                .is_none_or(|group| groups.contains(group.as_str()))
            && self.min_age_ms.is_none_or(is_old_enough)
            && (!self.overdue || coordinator::machine::txn::is_timed_out(entry, now_ms))
    }
}

/// Builds the requested page from this broker's matching IDs.
fn select(views: &dyn TxnViews, filter: &Filter) -> TransactionList {
    let source = Source::owner(views);
    let now_ms = source.as_of_ms;
    let is_at_coordinator = |id: &str| {
        filter
            .coordinator
            .is_none_or(|it| it == views.coordinator_of(id))
    };
    let mut page = Page::new(filter.page.clone());
    let mut by_state = BTreeMap::new();
    // `gaps` are the slots (partitions of coordinator state) that could not be read.
    let gaps = views.visit(&mut |id, entry| {
        if is_at_coordinator(id) && filter.matches(id, entry, now_ms) {
            let state = reported_state(entry);
            *by_state.entry(state.name()).or_default() += 1;
            let active_since = entry.start_ms.filter(|_| is_active(state));
            let rank = filter.order.rank(active_since, entry.last_update_ms);
            page.offer_named(rank, id, || (id.clone(), entry.clone()));
        }
    });
    let matched = page.matched;
    let (entries, next_page_token) = page.finish(filter.order.name());
    let txns = entries.iter();
    let txns = txns.map(|(id, entry)| Transaction::of(views, &source, id, entry));
    TransactionList {
        matched,
        by_state: by_state
            .into_iter()
            .map(|(state, n)| (state.to_owned(), n))
            .collect(),
        transactions: txns.collect(),
        next_page_token,
        missing_slots: gaps.into_iter().map(SlotGapView::from).collect(),
        source,
    }
}

/// The requested page of the IDs that this broker coordinates.
pub(crate) async fn local(app: &App, uri: Uri) -> Result<TransactionList, Problem> {
    app.run_blocking(move |app| {
        Ok(select(
            &*app.gateway,
            &Filter::read(&uri, &FILTERS, &*app.gateway)?,
        ))
    })
    .await?
}

/// The list of the whole cluster.
pub(crate) async fn merged(app: &App, uri: &Uri) -> Result<TransactionList, Problem> {
    let mut list = local(app, uri.clone()).await?;
    let (responses, _) = app
        .query_peers::<TransactionList>(Query::Transactions(uri.to_string()))
        .await;
    let params = Params::read(uri, &FILTERS)?;
    let order = Order::read(&params)?;
    let mut page = Page::new(params.page(order.name())?);
    let key = |txn: &Transaction| {
        let rank = order.rank(
            txn.age_ms.and(txn.start_ms),
            txn.last_update_ms.unwrap_or(-1),
        );
        SortKey(rank, txn.transactional_id.clone())
    };
    page.merge(list.transactions, list.next_page_token.is_some(), key);
    for response in responses {
        list.matched += response.matched;
        for (state, count) in response.by_state {
            *list.by_state.entry(state).or_default() += count;
        }
        // A slot stays missing only if no broker could read it.
        SlotGapView::merge(&mut list.missing_slots, &response.missing_slots);
        page.merge(
            response.transactions,
            response.next_page_token.is_some(),
            key,
        );
    }
    (list.transactions, list.next_page_token) = page.finish(order.name());
    Ok(list)
}
