package kgocompat

import (
	"context"
	"os"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestTestedVersionIsThatOfGoMod(t *testing.T) {
	if os.Getenv("KTXN_LATEST_FRANZ_GO") != "" {
		t.Skip("the nightly run has changed go.mod: unset KTXN_LATEST_FRANZ_GO")
	}
	mod, err := os.ReadFile("../../../go.mod")
	require.NoError(t, err)
	required := regexp.MustCompile(`github.com/twmb/franz-go (v\S+)`).FindSubmatch(mod)
	require.NotNil(t, required)
	require.Equal(t, TestedVersion, string(required[1]), "update TestedVersion, and run .ci/recompile")
}

func TestCheckedAssumptionsHold(t *testing.T) {
	require.Empty(t, wrongNames())
	require.NoError(t, checkTLSDialer())
	require.NoError(t, CheckAllOffsets())
}

// Without a sample, a forbidden option would pass in silence once kgo builds it in another way.
func TestEachForbiddenOptionHasASample(t *testing.T) {
	for _, file := range []string{"txnloop/options.go", "state/followeropts.go"} {
		source, err := os.ReadFile("../../../" + file)
		require.NoError(t, err)
		keys := regexp.MustCompile(`"(kgo\.\w+)":`).FindAllSubmatch(source, -1)
		require.NotEmpty(t, keys, file)
		for _, key := range keys {
			require.Contains(t, samples(), string(key[1]), file)
		}
	}
}

func TestReadReportsTheFirstWrongType(t *testing.T) {
	err := Inspect([]kgo.Opt{kgo.ClientID("secret")}, func(r *Reader) {
		Read[int](r, kgo.ClientID)
		Read[bool](r, kgo.SASL)
		Read[bool](r, kgo.DialTLS)
	})
	require.ErrorContains(t, err, "kgo.ClientID has type string, not int")
	require.ErrorContains(t, err, TestedVersion)
	require.NotContains(t, err.Error(), "secret")
}

func TestOnlyAReportedInterfaceMayBeNil(t *testing.T) {
	log, err := Peek[kgo.Logger](nil, kgo.WithLogger)
	require.NoError(t, err)
	require.Nil(t, log)
	_, err = Peek[[]string](nil, kgo.WithLogger)
	require.ErrorContains(t, err, "has type <nil>")
	_, err = Peek[kgo.Logger](nil, kgo.BasicLogger) // not an option
	require.ErrorContains(t, err, "does not report")
}

func TestWrappedOptionMayBeAnyOption(t *testing.T) {
	type wrapped struct{ kgo.Opt }
	require.True(t, MayContain([]kgo.Opt{kgo.WithLogger(nil)}, "kgo.WithLogger"))
	require.True(t, MayContain([]kgo.Opt{wrapped{kgo.ClientID("")}}, "kgo.WithLogger"))
	require.False(t, MayContain([]kgo.Opt{kgo.ClientID("")}, "kgo.WithLogger"))
}

func TestInspectSeesDefaultsButNoDefaultCallbacks(t *testing.T) {
	reset := kgo.NewOffset().At(7)
	opts := []kgo.Opt{kgo.ConsumerGroup("group"), kgo.ConsumeResetOffset(reset)}
	dial, err := Peek[DialFunc](opts, kgo.Dialer)
	require.NoError(t, err)
	require.NotNil(t, dial)
	start, err := Peek[kgo.Offset](opts, kgo.ConsumeStartOffset)
	require.NoError(t, err)
	require.Equal(t, reset, start)
	for _, option := range []any{kgo.OnPartitionsAssigned, kgo.OnPartitionsRevoked, kgo.OnPartitionsLost} {
		callback, err := Peek[func(context.Context, *kgo.Client, map[string][]int32)](opts, option)
		require.NoError(t, err)
		require.Nil(t, callback)
	}
}

func TestOffsetsAreRead(t *testing.T) {
	for o, want := range map[kgo.Offset]OffsetFields{
		kgo.NewOffset().AtStart():             {},
		kgo.NewOffset().At(5).WithEpoch(2):    {},
		kgo.NewOffset().AtStart().Relative(3): {Relative: 3},
		kgo.NewOffset().AfterMilli(5):         {IsTime: true},
		kgo.LookbackOffset(time.Minute):       {IsTime: true, Lookback: time.Minute},
		kgo.RewindOffset(time.Second):         {IsTime: true, Lookback: time.Second},
	} {
		require.Equal(t, want, FieldsOf(o), o)
		require.False(t, IsNoReset(o), o)
	}
	require.True(t, IsNoReset(kgo.NoResetOffset()))
}
