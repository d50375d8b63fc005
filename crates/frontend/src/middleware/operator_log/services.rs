//! Implements the services that have operator actions for [`Logged`], by delegating to the context.

use kindred_wire::pb::account::v1::{self as account, account_server};
use kindred_wire::pb::admin::v1::{
    self as admin, accounts_server, admin_server, backups_server, bootstrap_server, linking_server, placement_server,
};
use kindred_wire::pb::edge::v1::{self as edge, revocations_server};
use kindred_wire::pb::session::v1::{self as session, session_server};
use kindred_wire::shards::BoxFuture;
use tonic::{Request, Response, Status, Streaming};

use super::actions::Action;
use super::{Entry, Logged, log_call, log_export};
use crate::context::ServiceContext;

macro_rules! delegate {
    (
        $module:ident::$service:ident {
            streams { $($stream:ident),* }
            $(exports { $($export:ident($export_request:ty) -> $export_stream:ty;)* })?
            logged { $($logged:ident($action:ty);)* }
            unlogged { $($unlogged:ident($request:ty) -> $reply:ty;)* }
        }
    ) => {
        #[tonic::async_trait]
        impl $module::$service for Logged {
            $(type $stream = <ServiceContext as $module::$service>::$stream;)*

            $($(async fn $export(&self, request: Request<$export_request>) -> Result<Response<$export_stream>, Status> {
                let entry = Entry::begin($module::SERVICE_NAME, &request);
                log_export(entry, $module::$service::$export(&self.0, request)).await
            })*)?

            $(async fn $logged(
                &self,
                request: Request<$action>,
            ) -> Result<Response<<$action as Action>::Reply>, Status> {
                let entry = Entry::begin($module::SERVICE_NAME, &request);
                log_call::<$action>(entry, $module::$service::$logged(&self.0, request)).await
            })*

            // Written as `async_trait` expands it, so that the context's future is not boxed a second time.
            $(fn $unlogged<'life0, 'async_trait>(
                &'life0 self,
                request: Request<$request>,
            ) -> BoxFuture<'async_trait, Result<Response<$reply>, Status>>
            where
                'life0: 'async_trait,
                Self: 'async_trait,
            {
                $module::$service::$unlogged(&self.0, request)
            })*
        }
    };
}

delegate! {
    admin_server::Admin {
        streams { ExportAccountsStream }
        exports {
            export_accounts(admin::ExportAccountsRequest) -> Self::ExportAccountsStream;
        }
        logged {
            import_accounts(admin::ImportAccountsRequest);
            import_deleted_accounts(admin::ImportDeletedAccountsRequest);
            sweep_sessions(admin::SweepSessionsRequest);
            move_account(admin::MoveAccountRequest);
            rotate_region_key(admin::RotateRegionKeyRequest);
            retire_region_key(admin::RetireRegionKeyRequest);
            set_node_state(admin::SetNodeStateRequest);
            move_shard(admin::MoveShardRequest);
            move_slots(admin::MoveSlotsRequest);
            transfer_leader(admin::TransferLeaderRequest);
            set_region_policy(admin::SetRegionPolicyRequest);
            finalize_upgrade(admin::FinalizeUpgradeRequest);
            set_cluster_setting(admin::SetClusterSettingRequest);
        }
        unlogged {
            list_region_keys(admin::ListRegionKeysRequest) -> admin::ListRegionKeysReply;
            get_topology(admin::GetTopologyRequest) -> admin::GetTopologyReply;
            get_cluster_status(admin::GetClusterStatusRequest) -> admin::GetClusterStatusReply;
        }
    }
}

delegate! {
    accounts_server::Accounts {
        streams {}
        logged {
            list_accounts(admin::ListAccountsRequest);
        }
        unlogged {}
    }
}

delegate! {
    bootstrap_server::Bootstrap {
        streams {}
        logged {
            init(admin::InitRequest);
        }
        unlogged {}
    }
}

delegate! {
    backups_server::Backups {
        streams { TakeBackupStream }
        exports {
            take_backup(admin::TakeBackupRequest) -> Self::TakeBackupStream;
        }
        logged {}
        unlogged {}
    }
}

delegate! {
    linking_server::Linking {
        streams {}
        logged {
            start_rollout(admin::StartRolloutRequest);
            change_rollout(admin::ChangeRolloutRequest);
            open_incident(admin::OpenIncidentRequest);
            close_incident(admin::CloseIncidentRequest);
        }
        unlogged {
            get_linking(admin::GetLinkingRequest) -> admin::GetLinkingReply;
        }
    }
}

delegate! {
    placement_server::Placement {
        streams {}
        logged {
            set_replica_policy(admin::SetReplicaPolicyRequest);
            abort_slot_transfer(admin::AbortSlotTransferRequest);
        }
        unlogged {}
    }
}

delegate! {
    account_server::Account {
        streams {}
        logged {
            set_limit(account::SetLimitRequest);
            replace_primary(account::ReplacePrimaryRequest);
            lock(account::LockRequest);
            unlock(account::UnlockRequest);
            delete(account::DeleteRequest);
        }
        unlogged {
            get_cluster(account::GetClusterRequest) -> account::GetClusterReply;
            register(account::RegisterRequest) -> account::RegisterReply;
            get_account(account::GetAccountRequest) -> account::GetAccountReply;
        }
    }
}

delegate! {
    session_server::Session {
        streams { ValidateStreamStream, WatchAccountStream }
        logged {
            unlink(session::UnlinkRequest);
            unlink_others(session::UnlinkOthersRequest);
            pin(session::PinRequest);
        }
        unlogged {
            validate(session::ValidateRequest) -> session::ValidateReply;
            validate_stream(Streaming<session::ValidateStreamRequest>) -> Self::ValidateStreamStream;
            renew_token(session::RenewTokenRequest) -> session::RenewTokenReply;
            acquire_connection(session::AcquireConnectionRequest) -> session::AcquireConnectionReply;
            list_sessions(session::ListSessionsRequest) -> session::ListSessionsReply;
            rotate_device_key(session::RotateDeviceKeyRequest) -> session::RotateDeviceKeyReply;
            why_signed_out(session::WhySignedOutRequest) -> session::WhySignedOutReply;
            reconcile(session::ReconcileRequest) -> session::ReconcileReply;
            watch_account(session::WatchAccountRequest) -> Self::WatchAccountStream;
        }
    }
}

delegate! {
    revocations_server::Revocations {
        streams { WatchStream }
        logged {
            remind(edge::RemindRequest);
        }
        unlogged {
            watch(Streaming<edge::WatchRequest>) -> Self::WatchStream;
            r#await(edge::AwaitRequest) -> edge::AwaitReply;
        }
    }
}
