package main

import (
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

// brokerDenyingIDs returns the address of a broker that denies WRITE on all transactional IDs.
func brokerDenyingIDs(t *testing.T, opts ...kfake.Opt) string {
	t.Helper()
	c, err := kfake.NewCluster(append(opts, kfake.NumBrokers(1))...)
	require.NoError(t, err)
	t.Cleanup(c.Close)
	c.ControlKey(int16(kmsg.EndTxn), func(req kmsg.Request) (kmsg.Response, error, bool) {
		c.KeepControl()
		resp := req.ResponseKind().(*kmsg.EndTxnResponse)
		resp.ErrorCode = kerr.TransactionalIDAuthorizationFailed.Code
		return resp, nil, true
	})
	return c.ListenAddrs()[0]
}

func TestFixesOnASecuredClusterUseAnAdminConfig(t *testing.T) {
	t.Parallel()
	addr := brokerDenyingIDs(t, kfake.EnableSASL(), kfake.Superuser("PLAIN", "billing app", "hunter2"))
	r := invocation{env: map[string]string{
		"KTXN_BROKERS": " SASL_PLAINTEXT://" + addr + ", ", "KTXN_SASL_MECHANISM": "PLAIN", "KTXN_SASL_USERNAME": "billing app", "KTXN_SASL_PASSWORD": "hunter2",
	}}.expect(t, exitFound, "check", "--group", "g", "--topic", "in", "--share")
	connection := " --bootstrap-server " + addr + ` --command-config "${ADMIN_CONFIG:?}" `
	require.Contains(t, r.stdout, "kafka-topics.sh"+connection+"--create --topic in\n")
	require.Contains(t, r.stdout, "kafka-acls.sh"+connection+"--add --allow-principal 'User:billing app' --operation WRITE ")
	require.Contains(t, r.stdout, `ktxn claims create --claim-log ktxn-claims ${ADMIN_CONFIG:+"--command-config=$ADMIN_CONFIG"}`)
	require.Contains(t, r.stderr, "set ADMIN_CONFIG")
	require.NotContains(t, r.stdout+r.stderr, "hunter2")
}

func TestFixesDoNotGuessThePrincipal(t *testing.T) {
	t.Parallel()
	r := invocation{seeds: []string{brokerDenyingIDs(t)}}.expect(t, exitFound, "check", "--group", "g")
	require.Contains(t, r.stdout, ` --allow-principal "${LOOP_PRINCIPAL:?}" --operation WRITE `)
	require.Contains(t, r.stderr, "set LOOP_PRINCIPAL")
	require.NotContains(t, r.stdout+r.stderr, "ADMIN_CONFIG")
}

func TestJSONHasACommandOnlyOnce(t *testing.T) {
	t.Parallel()
	results := invocation{seeds: []string{brokerDenyingIDs(t)}}.check(t, exitFound, "--group", "g")
	missingACL := results["WRITE on transactional IDs g/*"]
	require.Regexp(t, `^kafka-acls.sh --bootstrap-server \S+ --add --allow-principal "\$\{LOOP_PRINCIPAL:\?}" `, missingACL.Command)
	require.Empty(t, missingACL.Fix)
}

func TestFixesEnableNoFeatureThatTheBrokersLack(t *testing.T) {
	t.Parallel()
	results := invocation{seeds: []string{brokerDenyingIDs(t, kfake.MaxVersions(kversion.V3_8_0()))}}.check(t, exitOK)
	for _, feature := range []string{"transaction version 2", "share groups"} {
		require.Equal(t, "upgrade the brokers, and check again", results[feature].Fix)
	}
}

func TestSuggestedCommandsAcceptLeadingHyphens(t *testing.T) {
	a := &app{stdout: io.Discard, stderr: io.Discard}
	a.rootCommand()
	require.Equal(t, "ktxn hanging --group g orders", a.suggestHanging("g", "orders"))
	require.NoError(t, parseOnly(strings.Fields(a.suggestHanging("-g", "orders", "-x"))[1:]))
	require.NoError(t, parseOnly(strings.Fields(a.suggestReassign("-x", "new", "old", ""))[1:]))
}
