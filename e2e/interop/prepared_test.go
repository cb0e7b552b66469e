//go:build interop

package interop_test

import (
	"os/exec"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

func TestJavaParsesAPreparedStateUnlessItIsEmpty(t *testing.T) {
	c := startKafka(t)
	java, err := kafkatest.CompileJava(t.Context(), c, "_java/Client.java", t.TempDir())
	require.NoError(t, err)
	s := newScene(t, c, nil, pairing{})
	session, err := txnsession.New(s.nc, kafkatest.UniqueID(t))
	require.NoError(t, err)
	defer session.Close(t.Context())
	out, err := producer.For(session)
	require.NoError(t, err)
	require.NoError(t, session.Initialize(t.Context()))

	for _, isEmpty := range []bool{true, false} {
		require.NoError(t, session.Begin(t.Context()))
		if !isEmpty {
			out.Produce(t.Context(), &kgo.Record{Topic: s.output}, nil)
		}
		prepared, err := session.Prepare(t.Context())
		require.NoError(t, err)
		require.Equal(t, isEmpty, prepared.Empty)
		printed, err := exec.CommandContext(t.Context(), java[0], slices.Concat(java[1:], []string{"parse", prepared.PreparedState()})...).CombinedOutput()
		if isEmpty {
			require.Error(t, err)
			require.Contains(t, string(printed), "IllegalArgumentException: Invalid producer ID and epoch values: -1:0")
		} else {
			require.NoError(t, err, "%s", printed)
			require.Equal(t, prepared.PreparedState()+"\n", string(printed))
		}
		require.NoError(t, session.Commit(t.Context()))
	}
}
