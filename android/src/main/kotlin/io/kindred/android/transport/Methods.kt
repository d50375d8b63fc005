package io.kindred.android.transport

import io.kindred.account.v1.ApproveRecoveryReply
import io.kindred.account.v1.CancelRecoveryReply
import io.kindred.account.v1.CompleteRecoveryReply
import io.kindred.account.v1.DeleteReply
import io.kindred.account.v1.GetClusterReply
import io.kindred.account.v1.JoinReply
import io.kindred.account.v1.RegisterReply
import io.kindred.account.v1.SignOutPrimaryReply
import io.kindred.account.v1.StartRecoveryReply
import io.kindred.handoff.v1.AckChunksReply
import io.kindred.handoff.v1.BeginHandoffReply
import io.kindred.handoff.v1.FailHandoffReply
import io.kindred.handoff.v1.HeartbeatReply
import io.kindred.handoff.v1.ResumeHandoffsReply
import io.kindred.handoff.v1.SkipHandoffReply
import io.kindred.handoff.v1.WatchHandoffReply
import io.kindred.pairing.v1.ApproveTicketReply
import io.kindred.pairing.v1.CancelTicketReply
import io.kindred.pairing.v1.DenyTicketReply
import io.kindred.pairing.v1.OpenTicketReply
import io.kindred.pairing.v1.ScanTicketReply
import io.kindred.pairing.v1.WatchTicketReply
import io.kindred.session.v1.GetNonceReply
import io.kindred.session.v1.ListSessionsReply
import io.kindred.session.v1.RenewTokenReply
import io.kindred.session.v1.UnlinkOthersReply
import io.kindred.session.v1.UnlinkReply
import io.kindred.session.v1.WatchAccountReply
import io.kindred.status.v1.DiagnoseReply
import io.kindred.status.v1.GetSummaryReply

/** The RPCs that the library calls. */
internal object Methods {
    val GET_CLUSTER = Method("kindred.account.v1.Account/GetCluster", GetClusterReply.parser())
    val REGISTER = Method("kindred.account.v1.Account/Register", RegisterReply.parser())
    val DELETE = Method("kindred.account.v1.Account/Delete", DeleteReply.parser())
    val START_RECOVERY = Method("kindred.account.v1.AccountRecovery/StartRecovery", StartRecoveryReply.parser())
    val COMPLETE_RECOVERY =
        Method("kindred.account.v1.AccountRecovery/CompleteRecovery", CompleteRecoveryReply.parser())
    val CANCEL_RECOVERY = Method("kindred.account.v1.AccountRecovery/CancelRecovery", CancelRecoveryReply.parser())
    val SIGN_OUT_PRIMARY = Method("kindred.account.v1.Lifecycle/SignOutPrimary", SignOutPrimaryReply.parser())
    val APPROVE_RECOVERY = Method("kindred.account.v1.Lifecycle/ApproveRecovery", ApproveRecoveryReply.parser())
    val JOIN = Method("kindred.account.v1.Logins/Join", JoinReply.parser())
    val OPEN_TICKET = Method("kindred.pairing.v1.Pairing/OpenTicket", OpenTicketReply.parser())
    val WATCH_TICKET = Method("kindred.pairing.v1.Pairing/WatchTicket", WatchTicketReply.parser())
    val CANCEL_TICKET = Method("kindred.pairing.v1.Pairing/CancelTicket", CancelTicketReply.parser())
    val SCAN_TICKET = Method("kindred.pairing.v1.Pairing/ScanTicket", ScanTicketReply.parser())
    val APPROVE_TICKET = Method("kindred.pairing.v1.Pairing/ApproveTicket", ApproveTicketReply.parser())
    val DENY_TICKET = Method("kindred.pairing.v1.Pairing/DenyTicket", DenyTicketReply.parser())
    val GET_NONCE = Method("kindred.session.v1.Nonces/GetNonce", GetNonceReply.parser())
    val RENEW_TOKEN = Method("kindred.session.v1.Session/RenewToken", RenewTokenReply.parser())
    val LIST_SESSIONS = Method("kindred.session.v1.Session/ListSessions", ListSessionsReply.parser())
    val WATCH_ACCOUNT = Method("kindred.session.v1.Session/WatchAccount", WatchAccountReply.parser())
    val UNLINK = Method("kindred.session.v1.Session/Unlink", UnlinkReply.parser())
    val UNLINK_OTHERS = Method("kindred.session.v1.Session/UnlinkOthers", UnlinkOthersReply.parser())
    val BEGIN_HANDOFF = Method("kindred.handoff.v1.Handoff/BeginHandoff", BeginHandoffReply.parser())
    val HEARTBEAT = Method("kindred.handoff.v1.Handoff/Heartbeat", HeartbeatReply.parser())
    val RESUME_HANDOFFS = Method("kindred.handoff.v1.Handoff/ResumeHandoffs", ResumeHandoffsReply.parser())
    val ACK_CHUNKS = Method("kindred.handoff.v1.Handoff/AckChunks", AckChunksReply.parser())
    val SKIP_HANDOFF = Method("kindred.handoff.v1.Handoff/SkipHandoff", SkipHandoffReply.parser())
    val FAIL_HANDOFF = Method("kindred.handoff.v1.Handoff/FailHandoff", FailHandoffReply.parser())
    val WATCH_HANDOFF = Method("kindred.handoff.v1.Handoff/WatchHandoff", WatchHandoffReply.parser())
    val GET_SUMMARY = Method("kindred.status.v1.Status/GetSummary", GetSummaryReply.parser())
    val DIAGNOSE = Method("kindred.status.v1.Status/Diagnose", DiagnoseReply.parser())

    /** The caller need not know whether an unanswered attempt of these took effect. */
    val SAFE = setOf<Method<*>>(GET_CLUSTER, LIST_SESSIONS, OPEN_TICKET, RENEW_TOKEN)
}
