package state

import (
	"encoding/json"
	"time"
)

// ViewStatus is the state of a view, for probes and dashboards.
type ViewStatus struct {
	// Loaded is true once the first load is done, and Get no longer waits.
	Loaded bool `json:"loaded"`
	// Keys is the number of keys that have a value, and Bytes is the total size of those keys and values. During the
	// first load, they show its progress.
	Keys  int   `json:"keys"`
	Bytes int64 `json:"bytes"`
	// SyncedAt says how stale the view may be: it has every record that was committed before that time. A healthy
	// view confirms that every 10 s, and is usually only milliseconds behind. It is zero until Loaded.
	SyncedAt time.Time `json:"synced_at,omitzero"`
	// Err is why the view is falling behind, or nil. A problem shows once it has lasted 5 to 15 s, and the view also
	// logs it once a minute. If it is an open transaction, Err wraps an [*OpenTransactionError]. After Run has
	// returned, it wraps [ErrStopped].
	Err error `json:"err"`
}

// MarshalJSON encodes Err as its text, or as null.
func (s ViewStatus) MarshalJSON() ([]byte, error) {
	type fields ViewStatus // without this method
	var text *string
	if s.Err != nil {
		text = new(s.Err.Error())
	}
	return json.Marshal(struct {
		fields
		Err *string `json:"err"`
	}{fields(s), text})
}
