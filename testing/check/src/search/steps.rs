//! The steps that the search orders, and their effect on a minimal model of the session set. A step is one linearizable
//! read, or one mutation with all its attempts.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use crate::history::{Answer, Operation, Verdict};
use crate::timeline::{Op, Position, Timeline, ids};

/// The session set, as far as the history reveals it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct State<'a> {
    version: u64,
    live: BTreeSet<&'a str>,
    /// Live companions whose id no reply reported, created by links with an unknown outcome.
    anonymous: usize,
    /// Live primaries whose id no reply reported.
    anonymous_primaries: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Step<'a> {
    pub(super) call: Position,
    /// Earliest reply. `None` if the outcome is unknown, in which case the step may never happen.
    pub(super) done: Option<Position>,
    effect: Effect<'a>,
    /// The version that the step created or saw, according to each reply. A correct history has at most one.
    versions: BTreeSet<u64>,
    /// The set after this step, according to each reply.
    sets: BTreeSet<BTreeSet<&'a str>>,
    known: Rc<KnownSessions<'a>>,
    /// The attempts have different arguments.
    is_ambiguous: bool,
    /// An attempt was answered, so its arguments are authoritative.
    is_answered: bool,
}

/// The account's sessions whose ids were reported anywhere in the history.
#[derive(Debug)]
struct KnownSessions<'a> {
    named: BTreeSet<&'a str>,
    primaries: BTreeSet<&'a str>,
}

#[derive(Clone, Debug)]
enum Effect<'a> {
    /// Adds a companion, whose id may be unknown, and ends some sessions.
    AddCompanion(Option<&'a str>, Removal<'a>),
    AddPrimary(Option<&'a str>, Removal<'a>),
    Remove(Removal<'a>),
    ReadSet,
    ReadSession(&'a str, bool),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Removal<'a> {
    Sessions(Vec<&'a str>),
    /// Ends all sessions except the given one and the primary.
    AllBut(&'a str),
    Primary,
    All,
}

impl<'a> Step<'a> {
    pub(super) fn is_read(&self) -> bool {
        matches!(self.effect, Effect::ReadSet | Effect::ReadSession(..))
    }

    /// The state after this step; `None` if the step is impossible in `state`.
    pub(super) fn apply(&self, state: &State<'a>) -> Option<State<'a>> {
        let mut after = state.clone();
        match &self.effect {
            Effect::ReadSet => {}
            Effect::ReadSession(session, is_live) => {
                if state.live.contains(session) != *is_live {
                    return None;
                }
            }
            Effect::Remove(ends) => {
                self.remove(&mut after, ends)?;
                after.version += 1;
            }
            Effect::AddCompanion(session, ends) | Effect::AddPrimary(session, ends) => {
                self.remove(&mut after, ends)?;
                match session {
                    Some(session) if !after.live.insert(session) => return None,
                    Some(_) => {}
                    None if matches!(self.effect, Effect::AddPrimary(..)) => after.anonymous_primaries += 1,
                    None => after.anonymous += 1,
                }
                after.version += 1;
            }
        }
        let fits = self.versions.iter().all(|version| *version == after.version)
            && self.sets.iter().all(|set| self.matches_set(set, &after));
        fits.then_some(after)
    }

    /// Whether `set` has exactly the known live sessions, plus one other session for each anonymous one.
    fn matches_set(&self, set: &BTreeSet<&'a str>, state: &State<'a>) -> bool {
        let (named, others): (BTreeSet<&str>, BTreeSet<&str>) =
            set.iter().copied().partition(|session| self.known.named.contains(session));
        named == state.live && others.len() == state.anonymous + state.anonymous_primaries
    }

    fn remove(&self, state: &mut State<'a>, ends: &Removal<'a>) -> Option<()> {
        let KnownSessions { named, primaries } = self.known.as_ref();
        match ends {
            Removal::Sessions(sessions) => {
                let adds_primary = matches!(self.effect, Effect::AddPrimary(..));
                for session in sessions {
                    if named.contains(session) {
                        state.live.remove(session).then_some(())?;
                    } else if adds_primary && state.anonymous_primaries > 0 {
                        // Replacing the primary always ends the previous one.
                        state.anonymous_primaries -= 1;
                    } else {
                        state.anonymous = state.anonymous.checked_sub(1)?;
                    }
                }
            }
            Removal::AllBut(keep) => {
                let keeps_anonymous = !named.contains(keep) && state.anonymous_primaries == 0;
                state.live.retain(|session| session == keep || primaries.contains(session));
                state.anonymous = state.anonymous.min(usize::from(keeps_anonymous));
            }
            Removal::Primary => {
                state.live.retain(|session| !primaries.contains(session));
                state.anonymous_primaries = 0;
            }
            Removal::All => {
                state.live.clear();
                (state.anonymous, state.anonymous_primaries) = (0, 0);
            }
        }
        Some(())
    }
}

/// The steps of an account. `None` if it predates the history, or a link has no call or is ambiguous.
pub(super) fn for_account<'a>(timeline: &Timeline<'a>, account: &str, versions: bool) -> Option<Vec<Step<'a>>> {
    let of_account = || timeline.origins.iter().filter(|(_, origin)| origin.account == account);
    let known = Rc::new(KnownSessions {
        named: of_account().map(|(session, _)| *session).collect(),
        primaries: of_account().filter(|(_, origin)| origin.is_primary).map(|(session, _)| *session).collect(),
    });
    let mut is_registered = false;
    let mut reads = Vec::new();
    let mut mutations: BTreeMap<String, Step<'a>> = BTreeMap::new();
    for op in timeline.of_account(account).filter(|op| !op.is_refused()) {
        is_registered |= matches!(op.op, Operation::Register { .. });
        if let Some(read) = read(op, &known, versions) {
            reads.push(read);
            continue;
        }
        let Some((key, effect)) = mutation(op) else { continue };
        let step = mutations.entry(key).or_insert_with(|| Step {
            call: Position::MAX,
            done: None,
            effect: effect.clone(),
            versions: BTreeSet::new(),
            sets: BTreeSet::new(),
            known: known.clone(),
            is_ambiguous: false,
            is_answered: false,
        });
        step.merge(op, effect);
        if !matches!(op.op, Operation::WatchLinked { .. }) {
            step.call = step.call.min(op.call);
        }
        if let (Some(answer), Some(done)) = (op.answer(), op.done) {
            step.add_reply(answer, done, versions);
        }
    }
    let steps: Vec<_> = mutations.into_values().chain(reads).collect();
    let is_clear = |step: &Step<'_>| step.call < Position::MAX && (step.is_answered || !step.is_ambiguous);
    (is_registered && steps.iter().all(is_clear)).then_some(steps)
}

impl<'a> Step<'a> {
    /// Merges another attempt into this step. An answered attempt's effect takes precedence, except that a ticket watch
    /// does not report which session was replaced.
    fn merge(&mut self, op: &Op<'a>, effect: Effect<'a>) {
        let is_exact = op.answer().is_some() || self.done.is_none();
        self.effect = match (self.effect.clone(), effect) {
            (Effect::AddCompanion(known, ends), Effect::AddCompanion(reported, others)) => {
                let is_watch = matches!(op.op, Operation::WatchLinked { .. });
                let is_first = self.call == Position::MAX;
                let is_answer = op.answer().is_some() && !is_watch;
                self.is_ambiguous |= !is_watch && !is_first && ends != others;
                self.is_answered |= is_answer;
                let ends = if is_answer || (is_first && !is_watch) { others } else { ends };
                Effect::AddCompanion(reported.or(known), ends)
            }
            (Effect::AddPrimary(known, ends), Effect::AddPrimary(reported, others)) => {
                Effect::AddPrimary(reported.or(known), if is_exact { others } else { ends })
            }
            (_, effect) if is_exact => effect,
            (known, _) => known,
        };
    }

    fn add_reply(&mut self, answer: &'a Answer, done: Position, versions: bool) {
        self.done = Some(self.done.map_or(done, |known| known.min(done)));
        // Prefer the tombstone's version: an earlier command may have ended the session.
        let version = answer.tombstones.iter().find_map(|tombstone| tombstone.version()).or(answer.set_version);
        self.versions.extend(version.filter(|_| versions));
        self.sets.extend(answer.sessions.as_deref().map(ids));
    }
}

fn read<'a>(op: &Op<'a>, known: &Rc<KnownSessions<'a>>, versions: bool) -> Option<Step<'a>> {
    if !op.op.is_linearizable_read() {
        return None;
    }
    let answer = op.answer()?;
    let (effect, set) = match op.op {
        Operation::Validate { session, .. } => match answer.verdict? {
            // For a session whose link was never reported, only the version can be checked.
            _ if !known.named.contains(session.as_str()) => (Effect::ReadSet, None),
            // A held unlink implies nothing about the state in the home region.
            Verdict::Suspended if answer.held => (Effect::ReadSet, None),
            Verdict::Valid | Verdict::Suspended => (Effect::ReadSession(session, true), None),
            Verdict::SignedOut => (Effect::ReadSession(session, false), None),
            Verdict::Stale | Verdict::Malformed | Verdict::Undetermined => (Effect::ReadSet, None),
        },
        Operation::List { .. } => (Effect::ReadSet, Some(ids(answer.sessions.as_deref()?))),
        _ => return None,
    };
    let versions = answer.set_version.filter(|_| versions).into_iter().collect();
    Some(Step {
        call: op.call,
        done: op.done,
        effect,
        versions,
        sets: set.into_iter().collect(),
        known: known.clone(),
        is_ambiguous: false,
        is_answered: true,
    })
}

/// The key shared by all attempts of the mutation, and its effect according to this attempt. `None` if `op` is not a
/// mutation or is known to have changed nothing.
fn mutation<'a>(op: &Op<'a>) -> Option<(String, Effect<'a>)> {
    let answer = op.answer();
    let session = answer.and_then(|answer| answer.session.as_deref());
    let ended: Option<Vec<&str>> = answer.map(|answer| answer.tombstones.iter().map(|t| t.session.as_str()).collect());
    let exactly = Removal::Sessions;
    Some(match op.op {
        Operation::Register { .. } => ("register".to_owned(), Effect::AddPrimary(session, exactly(Vec::new()))),
        Operation::Approve { ticket, replaces, .. } => (
            format!("link {ticket}"),
            Effect::AddCompanion(session, exactly(replaces.iter().map(String::as_str).collect())),
        ),
        Operation::WatchLinked { ticket, .. } if session.is_some() => {
            (format!("link {ticket}"), Effect::AddCompanion(session, exactly(Vec::new())))
        }
        Operation::Unlink { session, request, .. } => {
            let by_another = answer.and_then(|answer| answer.tombstones.first()).is_some_and(|t| t.command != *request);
            if by_another {
                return None;
            }
            (format!("unlink {session}"), Effect::Remove(exactly(vec![session])))
        }
        Operation::UnlinkOthers { keep, request, .. } => {
            let ends = match ended {
                Some(ended) if ended.is_empty() => return None,
                Some(ended) => exactly(ended),
                None => Removal::AllBut(keep),
            };
            (format!("others {request}"), Effect::Remove(ends))
        }
        Operation::ReplacePrimary { keep_companions, request, .. } => {
            let ends = match ended {
                Some(ended) => exactly(ended),
                None if *keep_companions => Removal::Primary,
                None => Removal::All,
            };
            (format!("phone {request}"), Effect::AddPrimary(session, ends))
        }
        Operation::Delete { .. } => ("delete".to_owned(), Effect::Remove(Removal::All)),
        _ => return None,
    })
}
