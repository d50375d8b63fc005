//! The reference model's account management commands.

use std::collections::BTreeSet;

use super::model::{Caller, Member, Model, Op};

impl Model {
    pub(super) fn manage_violations(&self, op: &Op) -> BTreeSet<String> {
        let mut violations = BTreeSet::new();
        match op {
            Op::Lock { a, caller, .. } => {
                violations.extend(self.actor_violations(*a, caller));
                reject_if(&mut violations, self.accounts.contains_key(a) && !caller.operator, "CallerNotAllowed");
            }
            Op::Revoke { a, caller, target } => {
                violations.extend(self.actor_violations(*a, caller));
                let Some(account) = self.accounts.get(a) else { return violations };
                let live = account.live.contains_key(target);
                reject_if(&mut violations, live && !caller.operator, "CallerNotAllowed");
                reject_if(&mut violations, !live && !account.ended.contains_key(target), "SessionUnknown");
            }
            Op::Pin { a, caller, target, .. } => {
                violations.extend(self.owner_violations(*a, caller));
                let Some(account) = self.accounts.get(a) else { return violations };
                reject_if(&mut violations, !account.live.contains_key(target), "SessionUnknown");
                let primary = account.live.get(target).is_some_and(|m| m.primary);
                reject_if(&mut violations, primary, "CallerNotAllowed");
            }
            Op::Rotate { a, caller, key } => {
                violations.extend(self.actor_violations(*a, caller));
                let Some(account) = self.accounts.get(a) else { return violations };
                reject_if(&mut violations, caller.operator, "CallerNotAllowed");
                reject_if(&mut violations, !account.live.contains_key(&caller.seq), "SessionUnknown");
                reject_if(&mut violations, account.locked && !caller.operator, "AccountLocked");
                self.check_key_unused(&mut violations, *a, *key);
            }
            Op::Replace { a, caller, key, keep, ends } => {
                violations.extend(self.owner_violations(*a, caller));
                self.check_key_unused(&mut violations, *a, *key);
                let Some(account) = self.accounts.get(a) else { return violations };
                let conflict = *ends != self.replaced(*a, *keep);
                reject_if(&mut violations, conflict, &format!("SetVersionConflict {}", account.version));
            }
            Op::Delete { a, caller, version } => {
                violations.extend(self.owner_violations(*a, caller));
                let Some(account) = self.accounts.get(a) else { return violations };
                let conflict = *version != account.version;
                reject_if(&mut violations, conflict, &format!("SetVersionConflict {}", account.version));
            }
            Op::Mark { a, claim } => {
                reject_if(&mut violations, !self.claims.contains_key(a), "AccountNotFound");
                reject_if(&mut violations, self.claims.get(a).is_some_and(|c| c.0 != *claim), "AccountExists");
            }
            _ => {}
        }
        violations
    }

    /// Checks a command reserved for the primary and operators. On a locked account, only operators are allowed.
    pub(super) fn owner_violations(&self, a: u8, caller: &Caller) -> Vec<String> {
        let mut violations = self.actor_violations(a, caller);
        let locked = self.accounts.get(&a).is_some_and(|account| account.locked);
        if !caller.operator && locked {
            violations.push("AccountLocked".into());
        }
        if self.member(a, caller).is_some_and(|m| !m.primary) {
            violations.push("CallerNotAllowed".into());
        }
        violations
    }

    fn check_key_unused(&self, violations: &mut BTreeSet<String>, a: u8, key: u8) {
        let Some(account) = self.accounts.get(&a) else { return };
        if let Some((seq, _)) = account.live.iter().find(|(_, m)| m.key == key) {
            violations.insert(format!("DeviceKeyAlreadyLinked {seq}"));
        }
    }

    /// The sessions that ReplacePrimary must name.
    pub fn replaced(&self, a: u8, keep: bool) -> Vec<u64> {
        let Some(account) = self.accounts.get(&a) else { return Vec::new() };
        account.live.iter().filter(|(_, m)| m.primary || !keep).map(|(seq, _)| *seq).collect()
    }

    /// Applies a valid operation and returns the expected reply.
    pub(super) fn accept_manage_op(&mut self, op: &Op) -> String {
        match op {
            Op::Lock { a, locked, .. } => {
                let account = self.accounts.get_mut(a).unwrap();
                account.epoch += u64::from(account.locked != *locked);
                account.locked = *locked;
                format!("locked {locked} e{}", account.epoch)
            }
            Op::Revoke { a, target, .. } => {
                if self.accounts[a].live.contains_key(target) {
                    self.end_sessions(*a, &[*target], "CredentialCompromised");
                }
                format!("ended {target} {}", self.accounts[a].ended[target].0)
            }
            Op::Pin { a, target, pinned, .. } => self.update_session(*a, *target, |m| {
                let changed = m.pinned != *pinned;
                m.pinned = *pinned;
                changed
            }),
            Op::Rotate { a, caller, key } => self.update_session(*a, caller.seq, |m| {
                m.key = *key;
                m.generation += 1;
                true
            }),
            Op::Replace { a, key, ends, .. } => {
                let version = self.accounts[a].version;
                self.end_sessions(*a, ends, "PrimaryReplaced");
                self.accounts.get_mut(a).unwrap().version = version;
                let seq = self.add_session(*a, Member::new(*key, true, 0));
                let account = self.accounts.get_mut(a).unwrap();
                account.epoch += 1;
                format!("replaced {seq} {ends:?} v{} e{}", account.version, account.epoch)
            }
            Op::Delete { a, .. } => {
                let live: Vec<u64> = self.accounts[a].live.keys().copied().collect();
                self.end_sessions(*a, &live, "AccountDeleted");
                let account = self.accounts.remove(a).unwrap();
                let reply = format!("deleted {live:?} v{}", account.version);
                self.deleted.insert(*a, account);
                reply
            }
            Op::Mark { a, .. } => {
                self.marked.insert(*a);
                "done".into()
            }
            _ => String::new(),
        }
    }

    fn update_session(&mut self, a: u8, seq: u64, change: impl FnOnce(&mut Member) -> bool) -> String {
        let member = self.accounts.get_mut(&a).unwrap().live.get_mut(&seq).unwrap();
        member.record_version += u64::from(change(member));
        format!("session {seq} key {} r{} pinned {}", member.key, member.record_version, member.pinned)
    }
}

fn reject_if(violations: &mut BTreeSet<String>, broken: bool, rule: &str) {
    if broken {
        violations.insert(rule.to_owned());
    }
}
