package kgocompat

import (
	"encoding/json"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// OffsetFields are the fields of a kgo.Offset that have no accessor.
type OffsetFields struct {
	Relative int64         // the argument of Relative
	Lookback time.Duration // the argument of kgo.LookbackOffset or kgo.RewindOffset
	IsTime   bool          // the offset is from one of those two functions, or from AfterMilli
}

// FieldsOf reads o's fields from its JSON form. The result is valid if [CheckOffset] or [CheckAllOffsets] has succeeded.
func FieldsOf(o kgo.Offset) OffsetFields {
	var fields struct {
		Relative int64
		Lookback string
	}
	if text, err := o.MarshalJSON(); err == nil && needsJSON(o) {
		_ = json.Unmarshal(text, &fields)
	}
	lookback, _ := time.ParseDuration(fields.Lookback)
	return OffsetFields{
		Relative: fields.Relative,
		Lookback: lookback,
		IsTime:   o != o.Relative(fields.Relative), // Relative clears the flag for a time
	}
}

// IsNoReset reports whether o has the flag of kgo.NoResetOffset. AtCommitted sets the flag and At keeps it, so the two
// offsets below are equal only if o has it.
func IsNoReset(o kgo.Offset) bool { return o.At(0) == o.AtCommitted().At(0) }

// needsJSON reports whether o may have a relative part or a lookback.
func needsJSON(o kgo.Offset) bool {
	at := o.EpochOffset().Offset
	hasLookback := at == kgo.LookbackOffset(0).EpochOffset().Offset || at == kgo.RewindOffset(0).EpochOffset().Offset
	isAbsolute := o == o.Relative(0) || o == o.AfterMilli(at)
	return hasLookback || !isAbsolute
}

// CheckOffset returns an error if FieldsOf may misread o.
func CheckOffset(o kgo.Offset) error {
	if !needsJSON(o) {
		return nil
	}
	return CheckAllOffsets()
}

// CheckAllOffsets returns an error if FieldsOf may misread some offset.
func CheckAllOffsets() error { return checkKnownOffsets() }

var checkKnownOffsets = sync.OnceValue(func() error {
	for o, want := range map[kgo.Offset]OffsetFields{
		kgo.NewOffset().AtEnd().Relative(-7): {Relative: -7},
		kgo.NewOffset().AfterMilli(7):        {IsTime: true},
		kgo.LookbackOffset(time.Hour):        {Lookback: time.Hour, IsTime: true},
	} {
		if FieldsOf(o) != want {
			return unsupportedf("cannot read the relative part or the lookback of a kgo.Offset")
		}
	}
	return nil
})
