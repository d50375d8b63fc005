//! Log entries and their commands.

use kindred_core::state_machine::command::{Command, Decision, Entry, Invocation, Principal};

struct_codec! {
    Entry = Entry {
        elapsed_ms, wall_ms, entropy, commands, assigns_status_indexes, is_compact, event_retention_ms,
        has_revocation_rules, has_lock_events, has_removal_rules, steady_wall_ms
    }
    Invocation = Invocation { request, policy_version, principal, command }
}

oneof_codec! {
    Principal = principal::Principal in Principal(principal), "variant of a principal" {
        Cluster,
        Key(key),
        Session { session, key, auth_epoch } = SessionPrincipal,
        Operator(name),
        Token(session),
    }
}

oneof_codec! {
    Command = command::Command in Command(command), "variant of a command" {
        // The account directory.
        Claim { account, claim, home } = Claim,
        ConfirmClaim { account, claim, home_epoch } = ConfirmClaim,
        MarkDeleted { account, claim } = MarkDeleted,
        RevokeUnclaimed { account },

        // Tickets.
        Open {
            ticket, device_key, method: fields!(method, code_account), requester, key, terms, code_digest, context,
            session_lifetime_ms
        } = Open,
        StoreTicket(ticket),
        Scan { ticket, scan } = ScanTicket,
        ScanCode { ticket, scan, attempt_digest, is_correct } = ScanCode,
        Approve { ticket, approval, envelope, number, session_lifetime_ms } = Approve,
        Deny { ticket },
        Cancel { ticket },
        Expire { tickets } = Expire,
        Settle { ticket, outcome } = Settle,

        // Pairing, in the account's shard.
        Link { ticket, device_key, device, approval, approver_key, companions_max, session_lifetime_ms } = Link,
        DecideTicket { account, ticket, decision } = DecideTicket,
        AttachCode { account, ticket, requester, lookup } = AttachCode,
        HoldCode { account, ticket } = CodeOfAccount,
        DetachCode { account, ticket } = CodeOfAccount,
        Handoff { account, companion, step } = HandoffStep,
        ReportHandoffs(reports) = HandoffReports,

        // Accounts.
        Register {
            account, claim, home, device_key, device, login: fields!(login_age_ms, logins_revoked_wall_ms)
        } = Register,
        Join(join),
        SetName { account, name } = SetName,
        Install { bundle, claim, home } = Install,
        SetLimit { account, limit } = SetLimit,
        Lock { account, locked } = Lock,
        ReplacePrimary { account, device_key, device, keep_companions, ends } = ReplacePrimary,
        AccountRecovery { account, step } = AccountRecoveryStep,
        SignOutPrimary { account, end_companions, set_version, keeps_wait } = SignOutPrimary,
        RevokeAccess { account, end_companions, set_version } = RevokeAccess,
        Delete { account, set_version } = Delete,

        // Sessions.
        Unlink { account, session } = Unlink,
        UnlinkOthers { account, keep, set_version } = UnlinkOthers,
        Revoke { account, session } = Unlink,
        Pin { account, session, pinned } = Pin,
        RotateDeviceKey { account, session, device_key } = RotateDeviceKey,
        Touch { seen: sessions } = NamedSessions,
        Sweep { sessions } = NamedSessions,
        Connect { account, session, gateway, continues } = Connect,
        Suspend { account, session, key, unlink } = Suspend,
        Lift { account, session, request, has_ended } = Lift,

        // Shards and the cluster.
        Tick,
        AckEffects { effects } = AckEffects,
        RegionKeys(step),
        Registry(step),
        Repair(step),
        SaveWebhook { name, progress } = Webhook,
        HoldEvents { name, progress, events } = HoldEvents,
        MoveHome { account, to } = MoveHome,
        Move(step) as MoveStep,
        Transfer(step),
    }
}

value_codec!(
    kindred_core::model::Ticket = Box<crate::proto::Ticket>,
    |ticket| Box::new(super::Codec::to_proto(ticket)),
    |ticket, what| super::Codec::from_proto(*ticket, what)
);

enum_codec! { Decision = Decision, "decision of a DecideTicket" { Cancelled, Expired } }

#[cfg(test)]
mod tests {
    use kindred_core::migration::bundle::Bundle;

    use super::*;
    use crate::codec::{Codec, Malformed};
    use crate::proto as pb;

    #[test]
    fn install_without_bundle_is_malformed() {
        let install = pb::command::Command::Install(pb::Install { bundle: None, claim: vec![1; 16].into(), home: 0 });
        assert_eq!(Command::from_proto(install, "command"), Err(Malformed("bundle of Install")));
        assert!(Bundle::from_proto(pb::Bundle::default(), "bundle").is_err());
    }
}
