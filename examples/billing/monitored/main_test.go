package main

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/testkit/tier"
	"github.com/ktxn/ktxn/txntest"
)

const asService = "MONITORED_AS_SERVICE"

func TestMain(m *testing.M) {
	if os.Getenv(asService) != "" {
		main()
		return
	}
	goleak.VerifyTestMain(tier.Main(m))
}

// process is a child that serves HTTP on a port of its choice.
type process struct {
	cmd  *exec.Cmd
	wait func() error
	url  string

	mu     sync.Mutex
	output bytes.Buffer
}

func (p *process) Write(b []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.output.Write(b)
}

func (p *process) said() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.output.String()
}

var listening = regexp.MustCompile(`(?i)listening on.*?(127\.0\.0\.1:\d+)\s`)

func start(t *testing.T, cmd *exec.Cmd) *process {
	t.Helper()
	p := &process{cmd: cmd, wait: sync.OnceValue(cmd.Wait)}
	cmd.Stdout, cmd.Stderr = p, p
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		_ = p.wait() // the test's context has killed it
		if t.Failed() {
			t.Log(p.said())
		}
	})
	eventually(t, "it listens", func() bool { return listening.MatchString(p.said()) })
	p.url = "http://" + listening.FindStringSubmatch(p.said())[1]
	return p
}

// service returns the command for main, without the OpenTelemetry settings of the test's environment.
func service(t *testing.T, env []string, args ...string) *exec.Cmd {
	t.Helper()
	self, err := os.Executable()
	require.NoError(t, err)
	cmd := exec.CommandContext(t.Context(), self, append([]string{"-listen", "127.0.0.1:0"}, args...)...)
	inherited := slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "OTEL_") })
	cmd.Env = slices.Concat(inherited, env, []string{asService + "=1"})
	return cmd
}

func startService(t *testing.T, env ...string) (*txntest.Cluster, *process) {
	t.Helper()
	cluster := txntest.NewCluster(t, txntest.SeedTopics(1, "orders", "bills", "bad-orders"))
	p := start(t, service(t, env, "-brokers", strings.Join(cluster.ListenAddrs(), ",")))
	p.await(t, "/readyz", http.StatusOK, `"topic":"orders"`)
	return cluster, p
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	for !holds() {
		select {
		case <-time.After(200 * time.Millisecond):
		case <-ctx.Done():
			require.FailNow(t, "timed out waiting until "+what)
		}
	}
}

func (p *process) get(t *testing.T, path string) (status int, body string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, p.url+path, nil)
	require.NoError(t, err)
	req.Close = true
	resp, err := http.DefaultClient.Do(req)
	require.NoError(t, err)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	return resp.StatusCode, string(text)
}

func (p *process) await(t *testing.T, path string, status int, text string) {
	t.Helper()
	eventually(t, path+" has "+text, func() bool {
		got, body := p.get(t, path)
		return got == status && strings.Contains(body, text)
	})
}

const traceID = "4bf92f3577b34da6a3ce929d0e0e4736"

// billTwoOrders sends a bad and a good order of one trace, and stops the service when it has finished them.
func billTwoOrders(t *testing.T, cluster *txntest.Cluster, p *process) {
	t.Helper()
	input, err := kgo.NewClient(cluster.Opts()...)
	require.NoError(t, err)
	defer input.Close()
	for _, order := range []string{"no JSON", `{"count": 2, "price": 4}`} {
		parent := []kgo.RecordHeader{{Key: "traceparent", Value: []byte("00-" + traceID + "-00f067aa0ba902b7-01")}}
		require.NoError(t, input.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: []byte(order), Headers: parent}).FirstErr())
	}
	p.await(t, "/metrics", http.StatusOK, `ktxn_records_total{group="billing"} 2`)
	_, metrics := p.get(t, "/metrics")
	require.Contains(t, metrics, `ktxn_dead_letters_total{group="billing"} 1`)
	require.Regexp(t, `kgo_fetch_bytes_total\{.*topic="orders"`, metrics)
	require.NoError(t, p.cmd.Process.Signal(syscall.SIGTERM))
	require.NoError(t, p.wait())

	for topic, want := range map[string]string{"bills": "8", "bad-orders": "no JSON"} {
		got, err := cluster.ReadCommitted(t.Context(), topic)
		require.NoError(t, err)
		require.Len(t, got, 1, topic)
		require.Equal(t, want, string(got[0].Value))
		require.True(t, slices.ContainsFunc(got[0].Headers, func(h kgo.RecordHeader) bool {
			return h.Key == "traceparent" && strings.Contains(string(h.Value), traceID)
		}), "the record in %s continues the trace", topic)
	}
}

func TestServiceWithoutAnExporter(t *testing.T) {
	cluster, p := startService(t)
	billTwoOrders(t, cluster, p)
	require.NotContains(t, p.said(), traceID)
}

func TestServicePrintsSpans(t *testing.T) {
	cluster, p := startService(t, "OTEL_TRACES_EXPORTER=console")
	billTwoOrders(t, cluster, p)
	require.Contains(t, p.said(), traceID)
	require.Contains(t, p.said(), "ktxnotel")
}

func TestServiceExportsSpansByOTLP(t *testing.T) {
	var received process // as a buffer with a lock
	collector := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		assert.Equal(t, "/v1/traces", r.URL.Path)
		_, _ = io.Copy(&received, r.Body)
	}))
	defer collector.Close()
	cluster, p := startService(t, "OTEL_EXPORTER_OTLP_ENDPOINT="+collector.URL, "OTEL_BSP_SCHEDULE_DELAY=100")
	input, err := kgo.NewClient(cluster.Opts()...)
	require.NoError(t, err)
	defer input.Close()
	require.NoError(t, input.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: []byte("{}")}).FirstErr())
	eventually(t, "the transaction's span arrives", func() bool { return strings.Contains(received.said(), "ktxnotel") })
	require.NotContains(t, p.said(), "ktxnotel")
}

func TestMistakesEndTheService(t *testing.T) {
	brokers := "-brokers=" + txntest.NewCluster(t).ListenAddrs()[0]
	for want, cmd := range map[string]*exec.Cmd{
		"brokers go in -brokers":    service(t, nil, brokers, "extra"),
		"use otlp, console or none": service(t, []string{"OTEL_TRACES_EXPORTER=zipkin"}, brokers),
		`topic "bad-orders"`:        service(t, nil, brokers),
	} {
		out, err := cmd.CombinedOutput()
		require.Error(t, err)
		require.Contains(t, string(out), want)
	}
}
