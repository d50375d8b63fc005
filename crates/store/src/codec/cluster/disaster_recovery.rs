//! The commands that repair what a disaster recovery lost.

use kindred_core::disaster_recovery::repair::{LostSession, Repair};

oneof_codec! {
    Repair = repair::Step in Repair(step), "variant of a repair step" {
        Record(ended) = LostRevocations,
        Revoke { gateway, sessions } = RevokeSessions,
        Publish(sessions) = Sessions,
        Readmit(session),
        RequireRenewal(account),
    }
}

struct_codec! { LostSession = LostSession { account, session, device_key, key_generation, platform, set_version } }
