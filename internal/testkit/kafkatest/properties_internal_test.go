package kafkatest

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestNodesBeyondThreeAreOnlyBrokers(t *testing.T) {
	spec, err := Spec{Version: "4.4.0", Nodes: 6}.check()
	require.NoError(t, err)
	ports := make([]nodePorts, spec.Nodes)
	third, fourth := serverProperties(spec, 3, ports, "", nil), serverProperties(spec, 4, ports, "", nil)
	require.Contains(t, third, "process.roles=broker,controller\n")
	require.Contains(t, fourth, "process.roles=broker\n")
	require.NotContains(t, fourth, "CONTROLLER://")
	require.Contains(t, fourth, "voters=1@127.0.0.1:0,2@127.0.0.1:0,3@127.0.0.1:0\n")
	require.Contains(t, fourth, "default.replication.factor=3\nmin.insync.replicas=2\n")
}
