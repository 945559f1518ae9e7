package sink

import "regexp"

// The producer depends on the wording of these log messages of franz-go, which has no suitable hook
// for the events. They are not part of its API, so run this package's tests before changing its version.
const (
	// These three announce a failed batch. Without them, later records of its keys could overtake it;
	// see cancelOnBatchFailure. Their fields are "topic" and "err", and the last also has "will_fail".
	logBatchFailed        = "batch in a produce request failed"
	logTopicWaitFailed    = "new topic metadata wait failed, done retrying, failing all records"
	logPartitionLoadError = "produce partition load error, bumping error count on first stored batch"

	// A message with this ending reveals that a broker has lost acknowledged records, unless its field "err" says
	// otherwise; see onClientLog and replaceForgottenID.
	logSequenceResetSuffix = "resetting all sequence numbers"

	// This debug message gives the reasons for retries in its field "to"; see parseDebugLog.
	logProduced = "produced"

	// This message announces a metadata refresh. Its first field contains the other two texts if the previous one
	// has failed, and if that was for a missing partition. The sink replaces a client that keeps asking for a
	// deleted topic; see refreshFailures.
	logMetadataUpdate   = "metadata update triggered"
	logInnerErrors      = "inner errors"
	logMissingPartition = "missing a partition"
)

// produceLogPattern matches the topics and the retried batches in kgo's "produced" log entry:
//
//	orders[0{retrying@-1,12(NOT_ENOUGH_REPLICAS: Messages are rejected …)}, 1{0=>7}], payments[…
var produceLogPattern = regexp.MustCompile(`([A-Za-z0-9._-]+)\[\d+\{|(?:retrying|resetting)@-?\d+,\d+\(([A-Z0-9_]+)`)
