package transport

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
)

// Row is one line of the retry table.
type Row struct {
	Key          int16  // API key of the request
	Code         int16  // error code of the response; 0 if Rest
	Rest         bool   // catch-all for the request's unlisted codes
	Class        Class  // how to handle the response
	MaybeApplied bool   // the request may have been applied despite the error
	Reason       string // the cause, in a few words
}

// Classify returns the class of an error code for a request.
func Classify(key, code int16) Class { return rowFor(key, code).Class }

// MaybeApplied reports whether a request may have been applied despite the error code.
func MaybeApplied(key, code int16) bool { return rowFor(key, code).MaybeApplied }

// ClassifyPersistent returns the class of an UNKNOWN_SERVER_ERROR that has lasted so long that [Lane.Do] stops retrying.
// It is the same as for codes that the table does not list. Other retriable codes have no such limit.
func ClassifyPersistent(key int16) Class {
	if t := index[key]; t != nil {
		return t[len(t)-1].Class
	}
	return ClassUnknown
}

// Rows returns the retry table, grouped by request.
func Rows() []Row { return slices.Concat(tables...) }

// index maps API keys to their rows.
var index = func() map[int16][]Row {
	byKey := make(map[int16][]Row, len(tables))
	for _, t := range tables {
		byKey[t[0].Key] = t
	}
	return byKey
}()

func hasRows(key int16) bool { return index[key] != nil }

// rowFor returns the row for a request's error code.
func rowFor(key, code int16) Row {
	t := index[key]
	switch {
	case t == nil:
		return unlistedRow(key, code)
	case code == 0:
		return Row{Key: key, Class: ClassNone, Reason: "success"}
	}
	for _, r := range t {
		if r.Code == code && !r.Rest {
			return r
		}
	}
	r := t[len(t)-1]
	r.Code = code
	return r
}

// unlistedRow returns a row for a request that is not in the table, classified by the
// general meaning of the code.
func unlistedRow(key, code int16) Row {
	r := Row{Key: key, Code: code, Class: ClassUnknown, Reason: "not in the table"}
	switch {
	case code == 0:
		r.Class, r.Reason = ClassNone, "success"
	case coordinatorMoved(code):
		r.Class, r.Reason = ClassRefresh, whyMoved
	case code == kerr.UnsupportedVersion.Code:
		r.Class, r.Reason = ClassUnsupported, whyVersion
	case kerr.IsRetriable(kerr.ErrorForCode(code)):
		r.Class, r.Reason = ClassRetriable, "Kafka defines the code as retriable"
	}
	return r
}

// rows merges groups into the table for one request, sorted by code with the catch-all row
// last.
func rows(key int16, groups ...[]Row) []Row {
	t := slices.Concat(groups...)
	for i := range t {
		t[i].Key = key
	}
	slices.SortStableFunc(t, func(a, b Row) int {
		switch {
		case a.Rest:
			return 1
		case b.Rest:
			return -1
		}
		return int(a.Code) - int(b.Code)
	})
	return t
}

// on returns rows for codes that share a class and reason.
func on(class Class, reason string, codes ...*kerr.Error) []Row {
	g := make([]Row, len(codes))
	for i, c := range codes {
		g[i] = Row{Code: c.Code, Class: class, Reason: reason}
	}
	return g
}

// maybeApplied is like on, for codes after which the request may have been applied.
func maybeApplied(class Class, reason string, codes ...*kerr.Error) []Row {
	g := on(class, reason, codes...)
	for i := range g {
		g[i].MaybeApplied = true
	}
	return g
}

// rest returns the row for all other codes.
func rest(class Class, reason string) []Row {
	return []Row{{Rest: true, Class: class, Reason: reason}}
}

// restMaybeApplied is like rest, for codes after which the request may have been applied.
func restMaybeApplied(class Class, reason string) []Row {
	return []Row{{Rest: true, Class: class, MaybeApplied: true, Reason: reason}}
}
