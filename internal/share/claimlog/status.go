package claimlog

import "time"

// Status is the state of a claim log.
type Status struct {
	Exists bool
	// Misconfigured is why members reject the topic's settings.
	Misconfigured error
	// ConfigsHidden means that the user may not describe the topic's configs.
	ConfigsHidden bool
	// Unreadable is why members reject the topic's contents. The fields below are then zero.
	Unreadable error

	// Start and End are the log's offsets. Records and Bytes count its claims and checkpoints.
	Start, End     int64
	Records, Bytes int64
	// Open has the first claim of each open transaction, in log order.
	Open []OpenClaim
	// Groups are the share groups that the log lists, sorted.
	Groups []string
	// Group is nil if the log does not list the requested group.
	Group *GroupStatus
}

// Entry is a record of a claim log.
type Entry struct {
	Offset int64
	Time   time.Time
}

// OpenClaim is a claim whose transaction has no marker yet.
type OpenClaim struct {
	Entry

	Group           string
	ProducerID      int64
	TransactionalID string // empty if no coordinator reports it
}

// GroupStatus is a share group's state in a claim log.
type GroupStatus struct {
	Generation int64
	// Checkpoint is the last one that lists the group, or nil.
	Checkpoint *Entry
	// Rewound is set if the group is behind records that are done, so that members fail to start.
	Rewound error
	// NoStart is set if the brokers report no start offset where one is needed to determine that.
	NoStart    error
	Partitions []PartitionStatus
}

// PartitionStatus is a group's progress in an input partition. An unknown number is -1.
type PartitionStatus struct {
	Topic     string // empty if it was deleted or may not be described
	TopicID   [16]byte
	Partition int32
	// DoneBelow is the first offset that the log does not list as done, and LastDone the last that it does.
	DoneBelow, LastDone int64
	Verified            int64
	// Start and Lag are what the brokers report.
	Start, Lag int64
	// Gaps are the offsets that the group has passed, and that are neither verified, done nor claimed. They need not
	// have a record.
	Gaps Ranges
}
