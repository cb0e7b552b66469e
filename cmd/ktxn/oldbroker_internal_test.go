package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/txntest"
)

func TestErrorsOnAnOldBrokerNameTheRelease(t *testing.T) {
	t.Parallel()
	k := embeddedHangKit(t, txntest.KfakeOpts(kfake.MaxVersions(kversion.V2_8_0())))
	k.begin(k.writer("id"), "open", 0)
	for _, command := range []string{"list", "describe id", "outcome id", "abort id", "abort --prefix i --yes", "hanging --older-than 0s"} {
		r := k.run(t, strings.Fields(command)...)
		require.NotZero(t, r.code, command)
		require.Contains(t, r.stdout+r.stderr, "needs Kafka 3.0 or later", command)
		require.NotContains(t, r.stdout+r.stderr, "MaxVersions", command)
	}
}

func TestClaimsBumpWithoutShareGroupsNamesTheRelease(t *testing.T) {
	k := embeddedHangKit(t, txntest.KfakeOpts(kfake.MaxVersions(kversion.V3_9_0())))
	nc, err := k.fake.NewClient()
	require.NoError(t, err)
	defer nc.Close()
	c := &cluster{nc: nc, adm: kadm.NewClient(k.client())}
	require.ErrorContains(t, requireStoppedShareGroup(t.Context(), c, "g"), "needs Kafka 4.1 or later")
}
