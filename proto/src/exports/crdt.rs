//! The stable items of `peerage-crdt`.

/// The replicated settings store: a CRDT of documents that any node can write and on which all
/// nodes converge.
pub mod replica {
    pub use peerage_crdt::{
        ActiveTrial, Actor, AuditScope, COMMIT_BYTES_MAX, COMMIT_CHANGES_MAX, Change, ChangeError,
        ChangeHash, Commit, CommitRange, Conflict, ConflictSide, DIFF_BUCKETS, DOCUMENT_BYTES_MAX,
        Document, Dot, EVICTIONS_MAX, Edit, EditOutcome, FIELDS_MAX, Field, GcAck, GcCertificate,
        GcProposal, GcRejection, GcWatermark, HOLD_MAX, Limits, Membership, NameError, Outputs,
        Path, PendingConfirm, QuotaExceeded, QuotaUsage, RESERVE_BYTES, Replica, ReplicaSnapshot,
        Resync, SignatureCache, SignedChange, SignedHead, Sizes, SmallMap, SmallSet, Stamp,
        StoreOp, TRIAL_MAX, TrialMode, UndoPlan, UnverifiedHeader, VersionVector, WriteError,
        Writer, take_one_commit, to_nfc,
    };

    #[doc(hidden)]
    pub use self::{
        gc_watermark as floor, pipeline as desk, quota as room, sync_trigger as occasions,
    };
    #[doc(hidden)]
    pub use peerage_crdt::{
        ActiveTrial as Tried, AuditScope as Deeds, ConflictSide as Side, DIFF_BUCKETS as PARTS,
        EVICTIONS_MAX as FORGOTTEN_MAX, EditOutcome as Written, GcAck as Consent,
        GcCertificate as Agreed, GcProposal as Cut, GcRejection as Objection, GcWatermark as Floor,
        PendingConfirm as Trial, QuotaExceeded as Full, QuotaUsage as Room,
        ReplicaSnapshot as Holdings, Resync as Return, SignatureCache as Checked,
        SignedHead as Tally, TrialMode as Trials, UndoPlan as Undoing, UnverifiedHeader as Glance,
        VersionVector as Vector, take_one_commit as for_one_commit, to_nfc as composed,
    };

    /// A change: one signed write to one document, and the unit of storage, replication and
    /// history.
    pub mod change {
        pub use peerage_crdt::change::{
            Actor, CHANGE_BYTES_MAX, Change, ChangeError, ChangeHash, INLINE_BYTES_MAX,
            PendingConfirm, RECORD_CHANGE_BYTES_MAX, RECORD_REFERENCES_MAX, REFERENCES_MAX,
            SignatureCache, SignedChange, SignedHead, Stamp, TRIAL_MAX, UnverifiedHeader,
        };

        #[doc(hidden)]
        pub use peerage_crdt::change::{
            PendingConfirm as Trial, RECORD_REFERENCES_MAX as RECORD_NAMED_MAX,
            REFERENCES_MAX as NAMED_MAX, SignatureCache as Checked, SignedHead as Tally,
            UnverifiedHeader as Glance,
        };
    }

    /// The document CRDT: a map of multi-value registers with a last-writer-wins view.
    pub mod document {
        pub use peerage_crdt::document::{
            ActiveTrial, Conflict, ConflictSide, Document, TrialMode, UndoPlan,
        };

        #[doc(hidden)]
        pub use peerage_crdt::document::{
            ActiveTrial as Tried, ConflictSide as Side, TrialMode as Trials, UndoPlan as Undoing,
        };
    }

    #[doc(hidden)]
    pub mod epoch {
        pub use peerage_crdt::epoch::{DecryptError, KEY, ROOT, epoch_key, epoch_path, key_field};
    }

    /// The garbage-collection watermark: changes that every member has stored.
    pub mod gc_watermark {
        pub use peerage_crdt::gc_watermark::{
            CERTIFICATE_BYTES_MAX, CLOSED_MAX, ClosedWriter, GcAck, GcCertificate, GcProposal,
            GcVersion, GcWatermark, RECENT_ROUNDS_MAX, TOMBSTONES_MAX, WATERMARK_BYTES_MAX,
        };

        #[doc(hidden)]
        pub use peerage_crdt::gc_watermark::{
            CERTIFICATE_BYTES_MAX as AGREED_BYTES_MAX, ClosedWriter as Closing, GcAck as Consent,
            GcCertificate as Agreed, GcProposal as Cut, GcVersion as FloorMark,
            GcWatermark as Floor, RECENT_ROUNDS_MAX as LATEST_MAX, TOMBSTONES_MAX as MARKERS_MAX,
            WATERMARK_BYTES_MAX as FLOOR_BYTES_MAX,
        };
    }

    /// Document paths and field names.
    pub mod path {
        pub use peerage_crdt::path::{
            FIELD_BYTES_MAX, Field, NameError, PATH_BYTES_MAX, Path, to_nfc,
        };

        #[doc(hidden)]
        pub use peerage_crdt::path::to_nfc as composed;
    }

    /// The write pipeline: group commit for a replica.
    pub mod pipeline {
        pub use peerage_crdt::pipeline::{
            AcceptedWrite, GROUP_MAX, Pacing, PipelineAction, PostCommit, PushBatcher,
            WritePipeline,
        };

        #[doc(hidden)]
        pub use peerage_crdt::pipeline::{
            AcceptedWrite as Accepted, PipelineAction as Next, PostCommit as Speech,
            PushBatcher as Bundle, WritePipeline as Desk,
        };
    }

    /// Quotas: storage accounting, history eviction and the rejection of writes.
    pub mod quota {
        pub use peerage_crdt::quota::{EVICTIONS_MAX, QuotaUsage, RESERVE_BYTES};

        #[doc(hidden)]
        pub use peerage_crdt::quota::{EVICTIONS_MAX as FORGOTTEN_MAX, QuotaUsage as Room};
    }

    /// The replication protocol: pushes of new changes, and anti-entropy sessions that repair
    /// whatever was missed.
    pub mod sync {
        pub use peerage_crdt::sync::{
            FANOUT, FRAGMENTS_MAX, FRAME_BYTES_MAX, GcRequest, GcResponse, ProvenVector, PushFrame,
            SyncFrame, SyncSummary, chunks, push_targets, tree_targets, verify_changes,
            verify_changes_cached, watermark_fragments,
        };

        #[doc(hidden)]
        pub use peerage_crdt::sync::{
            FRAGMENTS_MAX as PARTS_MAX, GcRequest as CutQuestion, GcResponse as CutAnswer,
            ProvenVector as Seen, SyncSummary as Have, push_targets as targets,
            verify_changes as verified, verify_changes_cached as verified_after,
            watermark_fragments as floor_parts,
        };
    }

    /// Anti-entropy scheduling.
    pub mod sync_trigger {
        pub use peerage_crdt::sync_trigger::{
            ConnectSyncTrigger, DigestMismatches, PeerConnected, SyncTarget,
        };

        #[doc(hidden)]
        pub use peerage_crdt::sync_trigger::{
            ConnectSyncTrigger as Meetings, DigestMismatches as Differences,
            PeerConnected as Meeting, SyncTarget as Partner,
        };
    }

    /// Version vectors (Parker et al., 1983): for each writer, the sequence number up to which its
    /// changes were seen.
    pub mod vector {
        pub use peerage_crdt::vector::{Dot, VersionVector, Writer};

        #[doc(hidden)]
        pub use peerage_crdt::vector::VersionVector as Vector;
    }
}
