package group

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/kgocompat"
)

// settings holds what a source must know of the options of its kgo clients.
type settings struct {
	fetchMaxWait     time.Duration
	fetchMinBytes    int32
	metadataMinAge   time.Duration
	isolationLevel   int8
	isStatic         bool // kgo.InstanceID is set
	hasEagerBalancer bool // one of kgo.Balancers is not cooperative
	hasNoResetOffset bool // kgo.ConsumeResetOffset is kgo.NoResetOffset
}

// ReadOpts completes c with the values of c.Opts, and must be called before [New]. It fails if kgo rejects the options,
// or if a source could not read something that it needs.
func (c *Config) ReadOpts() error {
	var start kgo.Offset
	err := kgocompat.Inspect(c.Opts, func(r *kgocompat.Reader) {
		c.settings = readSettings(r)
		start = kgocompat.Read[kgo.Offset](r, kgo.ConsumeStartOffset)
		checkLaterReads(r)
	})
	if err != nil {
		return err
	}
	if err := c.checkImpliedEnd(start); err != nil {
		return err
	}
	if c.AdjustOffsets != nil { // it may return any offset
		return kgocompat.CheckAllOffsets()
	}
	return kgocompat.CheckOffset(start)
}

func readSettings(r *kgocompat.Reader) settings {
	balancers := kgocompat.Read[[]kgo.GroupBalancer](r, kgo.Balancers)
	return settings{
		fetchMaxWait:     kgocompat.Read[time.Duration](r, kgo.FetchMaxWait),
		fetchMinBytes:    kgocompat.Read[int32](r, kgo.FetchMinBytes),
		metadataMinAge:   kgocompat.Read[time.Duration](r, kgo.MetadataMinAge),
		isolationLevel:   kgocompat.Read[int8](r, kgo.FetchIsolationLevel),
		isStatic:         kgocompat.Read[string](r, kgo.InstanceID) != "",
		hasEagerBalancer: slices.ContainsFunc(balancers, func(b kgo.GroupBalancer) bool { return !b.IsCooperative() }),
		hasNoResetOffset: kgocompat.IsNoReset(kgocompat.Read[kgo.Offset](r, kgo.ConsumeResetOffset)),
	}
}

// checkLaterReads leaves an error in r if an option could not be read from a running client. The sizer reads the fetch
// limits, which can change. txnsession reads the others to commit offsets, and a member would retry that forever.
func checkLaterReads(r *kgocompat.Reader) {
	readFetchLimits(r)
	kgocompat.Read[string](r, kgo.ConsumerGroup)
	kgocompat.Read[bool](r, kgo.DisableAutoCommit)
}

func readFetchLimits(r *kgocompat.Reader) fetchLimits {
	return fetchLimits{
		response: int64(kgocompat.Read[int32](r, kgo.FetchMaxBytes)),
		part:     int64(kgocompat.Read[int32](r, kgo.FetchMaxPartitionBytes)),
	}
}
