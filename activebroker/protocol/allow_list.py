"""What an invited member may send: one rule for each kind of message and of request.

A kind that is not here is refused. `node/guard.py` applies the rules of messages, and
`directory/access/` those of reports and requests. Holders of the fabric's key are not checked.
"""

from enum import Enum, auto
from typing import get_args

from activebroker.events import ANY, TypeDescription
from activebroker.protocol import (
    blocks,
    bookmarks,
    copies,
    devices,
    ended_streams,
    files,
    flows,
    gaps,
    groups,
    history,
    letters,
    loans,
    members,
    messages,
    migrations,
    placement,
    pools,
    requests,
    routing,
    sharing,
    sources,
    states,
    stops,
    tables,
    totals,
    watermarks,
)
from activebroker.protocol.orders import Order
from activebroker.protocol.portions import Help
from derivation import protocol as moves


class Rule(Enum):
    NEVER = auto()
    # Messages
    LINK = auto()  # it concerns only the sender's own link
    TYPE = auto()  # a type without pickles
    IN_FLOW = auto()  # in a flow that the directory has permitted, as the supplier of that flow
    OF_FLOW = auto()  # about a flow to the sender, or a subscriber that it may have
    HAND_OVER = auto()  # as the origin of a move
    FAILURES = auto()  # to a process of the same member
    NO_BLOCKS = auto()  # as if the block were missing, except of a table that it may read
    REPORT = auto()  # to the directory, about the sender's own stage, outlet or part in a move
    ANSWER = auto()  # to a call to the sender
    CALL = auto()  # to the directory, with one of the following
    # Requests
    OWN_PROCESS = auto()
    OWN_SUPPLIER = auto()
    OWN_INLET = auto()
    OWN_FILTER = auto()
    ANY_ROLE = auto()  # on the channel
    PUBLISH = auto()
    SUBSCRIBE = auto()
    DERIVE = auto()
    MANAGE = auto()  # its own filter, or as an admin of the channel
    OWN_VIEW = auto()  # the answer has only what it has a role on


_KINDS: dict[Rule, tuple[type, ...]] = {
    Rule.LINK: (
        messages.Heard,
        messages.Fragment,
        messages.Expelled,
        messages.Bundle,
        flows.StreamAcknowledged,
    ),
    Rule.TYPE: (flows.TypeAnnounced,),
    Rule.IN_FLOW: (
        flows.FlowOpened,
        flows.Events,
        flows.StreamEnded,
        flows.Mark,
        flows.Jumped,
        flows.AcknowledgementWanted,
        flows.WatermarksPassed,
        flows.FlowEnded,
    ),
    Rule.OF_FLOW: (
        flows.CreditReturned,
        flows.Acknowledged,
        flows.FlowDropped,
        flows.FlowRewound,
        flows.FlowShared,
        flows.WatermarksWanted,
    ),
    Rule.HAND_OVER: (moves.HandOver,),
    Rule.FAILURES: (messages.FailuresReported,),
    Rule.NO_BLOCKS: (blocks.FetchBlock, blocks.HoldBlocks),
    Rule.REPORT: (
        messages.CheckpointTaken,
        messages.OutletDrained,
        ended_streams.StreamSettled,
        messages.FlowRefused,
        messages.StateRefused,
        stops.StageHalted,
        stops.OutletFull,
        stops.FlushWaits,
        messages.PeerSuspected,
        messages.CountersChanged,
        letters.LettersPosted,
        gaps.GapFound,
        watermarks.ReviewWanted,
        watermarks.HoldWanted,
        watermarks.IdlenessAsked,
        watermarks.StallSeen,
        tables.PinTables,
        sharing.JoinHome,
        sharing.ToHome,
        moves.Prepared,
        moves.Refused,
        moves.Started,
    ),
    Rule.ANSWER: (messages.Answer,),
    Rule.CALL: (messages.Call,),
    Rule.OWN_PROCESS: (requests.Join, requests.Leave, requests.Evacuate, requests.Attach),
    Rule.OWN_SUPPLIER: (
        requests.CloseSupplier,
        requests.Offload,
        requests.Relieve,
        requests.Distribute,
        devices.ReportSpool,
        loans.ReviewLoans,
        loans.BorrowFilter,
        loans.TryState,
        loans.OffloadFilters,
        history.ReportAnswer,
    ),
    Rule.OWN_INLET: (requests.Unsubscribe,),
    Rule.OWN_FILTER: (
        requests.VersionsDiffer,
        requests.Reconfigure,
        requests.DescribeFilter,
        requests.ReadShared,
    ),
    Rule.ANY_ROLE: (
        requests.OpenChannel,
        requests.FindLog,
        requests.LocateTime,
        requests.AwaitPassed,
        gaps.ReadGaps,
    ),
    Rule.PUBLISH: (
        gaps.ReportLosses,
        requests.OpenSupplier,
        requests.BeginBatch,
        requests.EndBatch,
        watermarks.ReadAdmission,
        watermarks.ReadAligned,
    ),
    Rule.SUBSCRIBE: (
        requests.Subscribe,
        requests.SubscribeAcross,
        requests.SwitchChannel,
        groups.OpenGroup,
        groups.ResetGroup,
        groups.SyncGroup,
        groups.AwaitGroup,
    ),
    Rule.DERIVE: (requests.Derive,),
    Rule.MANAGE: (
        requests.CloseChannel,
        devices.ForgetDevice,
        requests.Move,
        requests.StartReplay,
        requests.TellStory,
        states.ReadState,
        letters.ReadLetters,
        letters.ReplayLetters,
        letters.DiscardLetters,
        letters.ReportUnloaded,
    ),
    Rule.OWN_VIEW: (
        requests.ReportStatus,
        requests.ListChannels,
        tables.SyncTable,
        tables.ReadTable,
    ),
    Rule.NEVER: (
        messages.CutsMade,  # a member's process runs no partitioner
        flows.ParcelBundle,  # nor a key group
        stops.ReplayEnded,  # nor a log
        states.ReadCheckpoint,
        migrations.MigrateAhead,
        letters.TakeLetters,
        letters.FlushLetters,
        # Only the directory says these.
        *get_args(Order),
        messages.MembersChanged,
        messages.Greet,
        gaps.GapNotice,
        letters.LettersStored,
        bookmarks.SubscriptionBegan,
        bookmarks.SupplierEnded,
        bookmarks.StreamDrained,
        messages.ExpectFlow,
        messages.CheckpointStored,
        messages.CutsStored,
        tables.TablesPinned,
        messages.PrepareMove,
        messages.SwapFlows,
        moves.Proceed,
        moves.Cancel,
        moves.End,
        sharing.FromHome,
        blocks.BlocksHeld,
        routing.ClientsChanged,
        routing.PathsChanged,
        copies.OpenCopy,
        copies.WriteCopy,
        members.InvitedChanged,
        members.FlowPermitted,
        # Only brokers say these.
        *get_args(Help),
        flows.Skipped,
        blocks.Block,
        routing.ToRouter,
        routing.Multicast,
        routing.RoutesChanged,
        messages.CopyDiffered,
        copies.CopyOpened,
        copies.CopyWritten,
        copies.CopyFailed,
        members.BreachSeen,
        members.SetClock,
        requests.ClaimName,
        requests.AwaitResumed,
        # They need the fabric's key.
        requests.Dismiss,
        requests.FinalizeUpgrade,
        requests.ReadPipeline,
        placement.ReadPlacement,
        requests.ApplyPipeline,
        pools.AwaitPool,
        pools.SyncPools,
        requests.Spread,
        totals.GatherTotals,
        sources.AddSource,
        sources.ChangeSource,
        sources.CommitSource,
        sources.ListPartitions,
        sources.ReadRowKeys,
        sources.ReadContinues,
        files.KeepBlocks,
        sources.DescribeConnector,
        sources.ExpectSinks,
        members.Invite,
        members.Revoke,
        members.ReplaceToken,
        members.ListInvited,
        members.ReadAudit,
    ),
}
RULES = {kind: rule for rule, kinds in _KINDS.items() for kind in kinds}


def rule_of(body: object) -> Rule:
    return RULES.get(type(body), Rule.NEVER)


def has_pickles(type: TypeDescription | None) -> bool:
    """Whether whoever reads events of this type unpickles them."""
    while type is not None and type.fingerprint != ANY.fingerprint:
        type = type.parent
    return type is not None
