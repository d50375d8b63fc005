//! Builds short histories for tests.

use crate::history::{Answer, Body, Event, Level, Note, Operation, Outcome, Refusal, SetMember, Tombstone, Verdict};
use crate::history::{IncidentStatus, LinkingState, RolloutState, RolloutStatus, Throttle};

/// Builds a history event by event, for account `a` unless stated otherwise.
#[derive(Default)]
pub(crate) struct HistoryBuilder {
    pub(crate) events: Vec<Event>,
}

impl HistoryBuilder {
    /// Account `a` with primary `s1` (version 1) and companions `s2` (ticket `t2`, version 2) and `s3` (`t3`, 3).
    pub(crate) fn base() -> Self {
        let mut history = Self::default();
        let primary = Answer { session: Some("s1".into()), seq: Some(1), set_version: Some(1), ..Answer::default() };
        history.ok("phone", Operation::Register { account: "a".into(), device_key: "k1".into() }, primary);
        history.link("t2", "k2", "s2", 2, &["s1", "s2"]);
        history.link("t3", "k3", "s3", 3, &["s1", "s2", "s3"]);
        history
    }

    /// A valid history: the base history plus an unlink of `s2`, unknown outcomes and retries.
    pub(crate) fn valid() -> Self {
        let mut history = Self::base();
        history.list(3, &["s1", "s2", "s3"]);
        // A link whose reply is lost. The companion's watch reports it, and the primary retries later.
        history.unanswered("phone", Self::approve("t4", "k4"));
        let watch = Operation::WatchLinked { ticket: "t4".into(), device_key: "k4".into() };
        history.ok("web4", watch, Answer { sessions: None, ..Self::linked("s4", 4, &[]) });
        history.end("s2", "r2", 5);
        history.link_s4("k4");
        history.list(5, &["s1", "s3", "s4"]);
        history.validate("s2", Verdict::SignedOut, 5, Some("r2"));
        history.validate("s3", Verdict::Valid, 5, None);
        history.validate("s4", Verdict::Undetermined, 5, None);
        let refused = history.call("web2", Self::unlink("s3", "r7"));
        let tombstone = Some(Self::tombstone("s2", "r2", 5));
        history.ret(refused, Outcome::Refused(Refusal { tombstone, ..Refusal::new("SIGNED_OUT") }));
        // A link that never returns may or may not appear in later sets.
        history.call("phone", Self::approve("t5", "k5"));
        history.list(6, &["s1", "s3", "s4", "s5"]);
        history
    }

    pub(crate) fn note(&mut self, note: Note) {
        self.push(self.events.len() as u64 + 1, "world", Body::Note(note));
    }

    pub(crate) fn call(&mut self, client: &str, op: Operation) -> u64 {
        let id = self.events.len() as u64 + 1;
        self.push(id, client, Body::Call(op));
        id
    }

    pub(crate) fn ret(&mut self, id: u64, outcome: Outcome) {
        let called = self.events.iter().find(|event| event.id == id && matches!(event.body, Body::Call(_)));
        let Some(Event { client, body: Body::Call(op), .. }) = called else { panic!("no call {id}") };
        let client = client.clone();
        let op = op.name().to_owned();
        self.push(id, &client, Body::Return { op, outcome });
    }

    pub(crate) fn ok(&mut self, client: &str, op: Operation, answer: Answer) -> u64 {
        let id = self.call(client, op);
        self.ret(id, Outcome::Ok(Box::new(answer)));
        id
    }

    pub(crate) fn refuse(&mut self, client: &str, op: Operation, reason: &str) {
        let id = self.call(client, op);
        self.ret(id, Outcome::Refused(Refusal::new(reason)));
    }

    pub(crate) fn throttle(&mut self, client: &str, op: Operation, reason: &str, scope: &str) {
        let id = self.call(client, op);
        let throttle = Throttle {
            reason: reason.into(),
            scope: Some(scope.into()),
            retry_after_ms: Some(100),
            wrong_codes: false,
        };
        self.ret(id, Outcome::Throttled(throttle));
    }

    /// Has `node` issue a ticket under a policy, to the device key `k-TICKET`.
    pub(crate) fn open_under(&mut self, node: &str, ticket: &str, policy_version: u64) {
        let node = Some(node.into());
        let policy_version = Some(policy_version);
        let answer = Answer { ticket: Some(ticket.into()), node, policy_version, ..Answer::default() };
        self.ok("web", Operation::Open { device_key: format!("k-{ticket}") }, answer);
    }

    pub(crate) fn start_rollout(&mut self, policy_version: u64) {
        let answer = Answer { policy_version: Some(policy_version), ..Answer::default() };
        self.ok("operator", Operation::StartRollout { request: format!("start-{policy_version}") }, answer);
    }

    /// Records a node's view. Each rollout is given by its policy version, state and stage.
    pub(crate) fn linking(&mut self, node: &str, revision: u64, active: u64, rollouts: &[(u64, RolloutState, u32)]) {
        let rollouts =
            rollouts.iter().map(|&(policy_version, state, stage)| RolloutStatus { policy_version, state, stage });
        let state = LinkingState { active, rollouts: rollouts.collect(), incidents: Vec::new() };
        self.note(Note::Linking { node: node.into(), revision, state });
    }

    /// Records a node's view with incident 1 and no rollout.
    pub(crate) fn incident(&mut self, node: &str, revision: u64, is_open: bool) {
        let state =
            LinkingState { incidents: vec![IncidentStatus { id: 1, is_open, updates: 0 }], ..LinkingState::default() };
        self.note(Note::Linking { node: node.into(), revision, state });
    }

    pub(crate) fn unanswered(&mut self, client: &str, op: Operation) {
        let id = self.call(client, op);
        self.ret(id, Outcome::Unknown);
    }

    pub(crate) fn open(&mut self, client: &str, ticket: &str, key: &str) {
        let answer = Answer { ticket: Some(ticket.into()), ..Answer::default() };
        self.ok(client, Operation::Open { device_key: key.into() }, answer);
    }

    pub(crate) fn link(&mut self, ticket: &str, key: &str, session: &str, version: u64, after: &[&str]) {
        self.ok("phone", Self::approve(ticket, key), Self::linked(session, version, after));
    }

    /// Adds `s4` to the base set by ticket `t4`, at version 4.
    pub(crate) fn link_s4(&mut self, key: &str) {
        self.link("t4", key, "s4", 4, &["s1", "s2", "s3", "s4"]);
    }

    /// Links `s4` in place of `s2`, at version 4.
    pub(crate) fn replace_s2(&mut self) {
        self.ok("phone", Self::replace("t4", "k4", "s2"), Self::linked("s4", 4, &["s1", "s3", "s4"]));
    }

    pub(crate) fn end(&mut self, session: &str, request: &str, version: u64) {
        self.ok("phone", Self::unlink(session, request), Self::ended(&[(session, request, version)]));
    }

    /// Ends `s2` and `s3` by request `r9`, at version 4.
    pub(crate) fn end_others(&mut self) {
        self.ok("phone", Self::unlink_others("s1", "r9", None), Self::ended(&[("s2", "r9", 4), ("s3", "r9", 4)]));
    }

    pub(crate) fn rotate_region_key(&mut self, key: &str, retires: bool) {
        self.ok("operator", Operation::TurnKey { key: key.into(), retires }, Answer::default());
    }

    pub(crate) fn fault(&mut self, fault: &str) {
        self.note(Note::Fault { fault: fault.into(), node: None, peer: None, detail: None });
    }

    pub(crate) fn list(&mut self, version: u64, sessions: &[&str]) -> u64 {
        self.ok("reader", Self::list_op(), Self::set(version, sessions))
    }

    pub(crate) fn validate(&mut self, session: &str, verdict: Verdict, version: u64, ended_by: Option<&str>) -> u64 {
        let account = "a".into();
        let level = Level::Linearizable;
        let op = Operation::Validate { account, session: session.into(), level, token: None };
        let tombstones = ended_by.map(|command| Self::tombstone(session, command, version)).into_iter().collect();
        let answer = Answer { verdict: Some(verdict), set_version: Some(version), tombstones, ..Answer::default() };
        self.ok("gateway", op, answer)
    }

    /// Issues the token `t-SESSION`, signed by key `k`.
    pub(crate) fn renew(&mut self, session: &str) {
        let answer = Answer { token: Some(format!("t-{session}")), key: Some("k".into()), ..Answer::default() };
        self.ok(session, Operation::Renew { account: "a".into(), session: session.into() }, answer);
    }

    /// Records gateway `edge`'s local verdict on the token `t-SESSION`.
    pub(crate) fn check(&mut self, session: &str, verdict: Verdict, problem: &str) -> u64 {
        let account = "a".into();
        let token = format!("t-{session}");
        let op = Operation::Check { account, session: session.into(), token };
        let problem = Some(problem.to_owned()).filter(|problem| !problem.is_empty());
        self.ok("edge", op, Answer { verdict: Some(verdict), problem, ..Answer::default() })
    }

    /// Delivers revocations to gateway `feed`, each with its index in the log of shard 100.
    pub(crate) fn revoke(&mut self, sessions: &[(&str, u64)]) -> u64 {
        let stub = |&(session, log_index): &(&str, u64)| Tombstone { log_index, ..Self::tombstone(session, "", 0) };
        let tombstones = sessions.iter().map(stub).collect();
        self.ok("feed", Operation::Revocations, Answer { shard: Some(100), tombstones, ..Answer::default() })
    }

    pub(crate) fn serve(&mut self) {
        self.note(Note::Step { name: crate::timeline::healthy_periods::SERVE.into(), ms: 1 });
    }

    pub(crate) fn advance(&mut self, us: u64) {
        self.note(Note::Step { name: "later".into(), ms: us / 1_000 });
        self.events.iter_mut().next_back().into_iter().for_each(|event| event.at_us += us);
    }

    pub(crate) fn approve(ticket: &str, key: &str) -> Operation {
        Self::approval(ticket, key, None)
    }

    pub(crate) fn replace(ticket: &str, key: &str, target: &str) -> Operation {
        Self::approval(ticket, key, Some(target.into()))
    }

    fn approval(ticket: &str, key: &str, replaces: Option<String>) -> Operation {
        let request = format!("approve-{ticket}");
        Operation::Approve { account: "a".into(), ticket: ticket.into(), device_key: key.into(), request, replaces }
    }

    pub(crate) fn list_op() -> Operation {
        Operation::List { account: "a".into(), level: Level::Linearizable }
    }

    pub(crate) fn unlink(session: &str, request: &str) -> Operation {
        Operation::Unlink { account: "a".into(), session: session.into(), request: request.into() }
    }

    pub(crate) fn unlink_others(keep: &str, request: &str, set_version: Option<u64>) -> Operation {
        Operation::UnlinkOthers { account: "a".into(), keep: keep.into(), request: request.into(), set_version }
    }

    pub(crate) fn linked(session: &str, version: u64, after: &[&str]) -> Answer {
        Answer { session: Some(session.into()), seq: Some(version), ..Self::set(version, after) }
    }

    pub(crate) fn ended(ended: &[(&str, &str, u64)]) -> Answer {
        let tombstones: Vec<_> = ended.iter().map(|(s, command, v)| Self::tombstone(s, command, *v)).collect();
        Answer { set_version: tombstones.last().map(|t| t.set_version), tombstones, ..Answer::default() }
    }

    pub(crate) fn tombstone(session: &str, command: &str, version: u64) -> Tombstone {
        Tombstone {
            session: session.into(),
            reason: "USER_UNLINKED_FROM_PRIMARY".into(),
            command: command.into(),
            log_index: 100 + version,
            set_version: version,
        }
    }

    fn set(version: u64, sessions: &[&str]) -> Answer {
        let member = |id: &&str| SetMember { id: (*id).into(), seq: id[1..].parse().ok() };
        Answer {
            account: Some("a".into()),
            sessions: Some(sessions.iter().map(member).collect()),
            set_version: Some(version),
            ..Answer::default()
        }
    }

    fn push(&mut self, id: u64, client: &str, body: Body) {
        let at_us = self.events.last().map_or(0, |last| last.at_us + 10);
        self.events.push(Event { id, client: client.into(), at_us, body });
    }
}
