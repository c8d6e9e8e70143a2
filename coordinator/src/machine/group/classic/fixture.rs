//! Test fixture: a classic group with a manual clock, and request builders.

use bytes::Bytes;

use super::*;

/// A group with its configuration and clock.
#[derive(Debug, Clone)]
pub(super) struct Fixture {
    pub(super) group: ClassicGroup,
    pub(super) config: ClassicConfig,
    pub(super) now: Now,
    last_id: u64,
}

impl Fixture {
    pub(super) fn new() -> Self {
        let now = Now {
            mono_ms: 1_000,
            wall_ms: 1_790_000_000_000,
        };
        Self {
            group: ClassicGroup::new(now),
            config: ClassicConfig::default(),
            now,
            last_id: 0,
        }
    }

    /// Advances the clock without firing timers.
    pub(super) fn advance_clock(&mut self, ms: u64) {
        self.now.mono_ms += ms;
        self.now.wall_ms += i64::try_from(ms).unwrap();
    }

    /// Advances the clock, and fires each timer at its deadline.
    pub(super) fn advance(&mut self, ms: u64) -> Effects {
        let end = self.now.mono_ms + ms;
        let mut all = Effects::default();
        while let Some(at) = self.group.next_deadline().filter(|at| *at <= end) {
            self.advance_clock(at.saturating_sub(self.now.mono_ms));
            let effects = self.group.on_deadline(&self.config, self.now);
            all.answers.extend(effects.answers);
            all.facts.extend(effects.facts);
        }
        self.advance_clock(end - self.now.mono_ms);
        all
    }

    pub(super) fn join(&mut self, join: Join) -> (Outcome<JoinReply>, Effects) {
        let ids = &mut self.last_id;
        let mut new_id = || {
            *ids += 1;
            ids.to_string()
        };
        self.group.join(&self.config, join, &mut new_id, self.now)
    }

    /// Joins without the `MEMBER_ID_REQUIRED (79)` round trip. Panics unless the request waits for
    /// the rebalance. The token identifies the pending request.
    pub(super) fn join_v2(&mut self, join: Join) -> (Token, Effects) {
        let join = Join {
            requires_member_id: false,
            ..join
        };
        match self.join(join) {
            (Outcome::Parked(token), effects) => (token, effects),
            (Outcome::Now(reply), _) => panic!("{reply:?}"),
        }
    }

    pub(super) fn sync(
        &mut self,
        member: &str,
        generation: i32,
        assignments: &[(&str, &'static str)],
    ) -> (Outcome<SyncReply>, Effects) {
        let assignments = assignments
            .iter()
            .map(|(member, bytes)| ((*member).into(), Bytes::from_static(bytes.as_bytes())));
        let sync = Sync {
            caller: caller(member, None),
            generation,
            protocol_type: None,
            protocol_name: None,
            assignments: assignments.collect(),
        };
        self.group.sync(&self.config, sync, self.now)
    }

    pub(super) fn heartbeat(&mut self, member: &str, generation: i32) -> Result<(), GroupError> {
        self.group
            .heartbeat(caller(member, None), generation, self.now)
    }

    pub(super) fn leave(
        &mut self,
        leaving: &[LeavingMember],
    ) -> (Vec<Result<(), GroupError>>, Effects) {
        let (outcomes, effects) = self.group.leave(&self.config, leaving, self.now);
        (outcomes.unwrap(), effects)
    }
}

pub(super) fn caller<'a>(member_id: &'a str, instance_id: Option<&'a str>) -> Caller<'a> {
    Caller {
        member_id,
        instance_id,
    }
}

/// A JoinGroup v9 from a consumer of topic `t` that prefers range to roundrobin.
pub(super) fn member(member_id: &str) -> Join {
    Join {
        member_id: member_id.into(),
        instance_id: None,
        client_id: "c".into(),
        client_host: "/127.0.0.1".into(),
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 60_000,
        protocol_type: "consumer".into(),
        protocols: protocols(&["range", "roundrobin"]),
        requires_member_id: true,
        supports_skip_assignment: true,
        reason: None,
    }
}

/// Like `member`, with a group instance ID.
pub(super) fn static_member(member_id: &str, instance_id: &str) -> Join {
    Join {
        instance_id: Some(instance_id.into()),
        ..member(member_id)
    }
}

pub(super) fn protocols(names: &[&str]) -> Vec<Protocol> {
    let metadata = Bytes::from_static(b"\0\0\0\0\0\x01\0\x01t\0\0\0\0");
    let protocols = names.iter().map(|name| Protocol {
        name: (*name).into(),
        metadata: metadata.clone(),
    });
    protocols.collect()
}

pub(super) fn leaving(member_id: &str, instance_id: Option<&str>) -> LeavingMember {
    LeavingMember {
        member_id: member_id.into(),
        instance_id: instance_id.map(Into::into),
        reason: None,
    }
}
