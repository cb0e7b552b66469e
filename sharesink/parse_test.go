package sharesink_test

import (
	"errors"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/sharesink"
)

var share = map[string]string{"consumer.group.protocol": "share"}

// unconnected is a netclient that is never used.
func unconnected(tb testing.TB) *netclient.Client {
	nc, err := netclient.New()
	require.NoError(tb, err)
	tb.Cleanup(nc.Close)
	return nc
}

func with(base map[string]string, more ...string) map[string]string {
	m := maps.Clone(base)
	for i := 0; i < len(more); i += 2 {
		m[more[i]] = more[i+1]
	}
	return m
}

func TestParseConfig(t *testing.T) {
	least := map[string]string{"name": "copy", "topics": "a, b"}
	for name, tt := range map[string]struct {
		worker, connector map[string]string
		want              sharesink.Config
	}{
		"least": {share, least, sharesink.Config{Name: "copy", Group: "connect-copy", Topics: []string{"a", "b"}}},
		"the connector's protocol": {
			map[string]string{"consumer.group.protocol": "consumer"},
			with(least, "consumer.override.group.protocol", "SHARE"),
			sharesink.Config{Name: "copy", Group: "connect-copy", Topics: []string{"a", "b"}},
		},
		"the connector's settings over the worker's": {
			with(share, "consumer.max.poll.records", "10", "consumer.fetch.min.bytes", "5", "consumer.share.acknowledgement.mode", "implicit",
				"offset.flush.interval.ms", "100", "connector.client.config.override.policy", "All"),
			with(least, "consumer.override.max.poll.records", "20", "share.acknowledgement.mode", "explicit", "commit.interval.ms", "200"),
			sharesink.Config{
				Name: "copy", Group: "connect-copy", Topics: []string{"a", "b"}, CommitInterval: 200 * time.Millisecond,
				Consumer: map[string]string{"max.poll.records": "20", "fetch.min.bytes": "5"},
			},
		},
		"the connector's own key over its override": {
			share, with(least, "consumer.override.share.acknowledgement.mode", "implicit", "share.acknowledgement.mode", "explicit"),
			sharesink.Config{Name: "copy", Group: "connect-copy", Topics: []string{"a", "b"}},
		},
		"a group without a name": {
			share, map[string]string{"share.group.id": "g", "topics": "a"},
			sharesink.Config{Group: "g", Topics: []string{"a"}},
		},
		"no tolerance": {
			share, with(least, "errors.tolerance", "none"),
			sharesink.Config{Name: "copy", Group: "connect-copy", Topics: []string{"a", "b"}},
		},
		"no tolerance, with dead letters": {
			share, with(least, "errors.tolerance", "none", "errors.deadletterqueue.topic.name", "dead"),
			sharesink.Config{Name: "copy", Group: "connect-copy", Topics: []string{"a", "b"}, DeadLetterTopic: "dead"},
		},
		"tolerance without dead letters": {
			share, with(least, "errors.tolerance", "all"),
			sharesink.Config{Name: "copy", Group: "connect-copy", Topics: []string{"a", "b"}, OnFatal: sharesink.RejectAndContinue},
		},
		"tolerance with a retry timeout": {
			share, with(least, "errors.tolerance", "all", "errors.retry.timeout", "300000"),
			sharesink.Config{Name: "copy", Group: "connect-copy", Topics: []string{"a", "b"}, OnFatal: sharesink.RejectAndContinue},
		},
		"what every installation of Connect has": {
			with(share, "bootstrap.servers", "kafka:9092", "group.id", "connect-cluster", "key.converter", "JsonConverter",
				"key.converter.schemas.enable", "false", "offset.storage.topic", "offsets", "plugin.path", "/plugins", "sasl.mechanism", "PLAIN"),
			with(least, "connector.class", "com.example.Sink", "value.converter", "JsonConverter"),
			sharesink.Config{Name: "copy", Group: "connect-copy", Topics: []string{"a", "b"}},
		},
		"all": {
			with(share, "offset.flush.interval.ms", "100", "task.shutdown.graceful.timeout.ms", "3000"),
			map[string]string{
				"name": "copy", "share.group.id": "g", "topics.regex": "t.*", "tasks.max": "4",
				"errors.tolerance": "all", "errors.deadletterqueue.topic.name": "dead", "errors.retry.delay.max.ms": "60000",
				"processing.guarantee": "exactly_once", "transactional.id.prefix": "p", "transaction.max.records": "7",
				"transaction.timeout.ms": "30000", "transaction.session.timeout.ms": "5000", "task.url": " x ", "consumer.override.share.acquire.mode": "record_limit",
				"consumer.override.client.rack": "r", "consumer.override.fetch.max.bytes": "9", "consumer.override.fetch.max.wait.ms": "8",
			},
			sharesink.Config{
				Name: "copy", Group: "g", TopicsRegex: "t.*", Tasks: 4, Mode: sharesink.ExactlyOnce, TransactionalIDPrefix: "p",
				TransactionRecords: 7, TransactionTimeout: 30 * time.Second, TransactionSessionTimeout: 5 * time.Second, CommitInterval: 100 * time.Millisecond, StopTimeout: 3 * time.Second,
				MaxBackoff: time.Minute, DeadLetterTopic: "dead", OnFatal: sharesink.RejectAndContinue, Task: map[string]string{"url": " x "},
				Consumer: map[string]string{"share.acquire.mode": "record_limit", "client.rack": "r", "fetch.max.bytes": "9", "fetch.max.wait.ms": "8"},
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := sharesink.ParseConfig(tt.worker, tt.connector)
			require.NoError(t, err)
			require.Equal(t, tt.want, got)
			_, err = sharesink.New(unconnected(t), got, only(nil))
			require.NoError(t, err)
		})
	}
}

func TestParseConfigRefuses(t *testing.T) {
	least := map[string]string{"name": "copy", "topics": "a"}
	for name, tt := range map[string]struct {
		worker, connector map[string]string
		key, reason       string
	}{
		"no protocol":          {nil, least, "consumer.group.protocol", "must be share"},
		"another protocol":     {with(share, "consumer.group.protocol", "classic"), least, "consumer.group.protocol", `"classic"`},
		"overridden protocol":  {share, with(least, "consumer.override.group.protocol", "classic"), "consumer.override.group.protocol", `"classic"`},
		"policy None":          {with(share, "connector.client.config.override.policy", "None"), with(least, "consumer.override.max.poll.records", "1"), "consumer.override.max.poll.records", "policy is None"},
		"policy Principal":     {with(share, "connector.client.config.override.policy", "Principal"), with(least, "consumer.override.group.protocol", "share"), "consumer.override.group.protocol", "policy is Principal"},
		"unknown policy":       {with(share, "connector.client.config.override.policy", "Some"), least, "connector.client.config.override.policy", `"Some" is not one of`},
		"implicit":             {share, with(least, "share.acknowledgement.mode", "implicit"), "share.acknowledgement.mode", "must be explicit"},
		"implicit override":    {share, with(least, "consumer.override.share.acknowledgement.mode", "implicit"), "consumer.override.share.acknowledgement.mode", "must be explicit"},
		"unknown worker key":   {with(share, "flush.interval", "1"), least, "flush.interval", "unknown worker key"},
		"unknown key":          {share, with(least, "topic", "a"), "topic", "unknown connector key"},
		"a worker's key":       {share, with(least, "offset.flush.interval.ms", "1"), "offset.flush.interval.ms", "unknown connector key"},
		"a connector's key":    {with(share, "share.group.id", "g"), least, "share.group.id", "unknown worker key"},
		"like a known key":     {share, with(least, "connector.classes", "X"), "connector.classes", "unknown connector key"},
		"a classic group id":   {share, with(least, "group.id", "g"), "group.id", "share.group.id"},
		"group id":             {share, with(least, "consumer.override.group.id", "g"), "consumer.override.group.id", "share.group.id"},
		"offset reset":         {share, with(least, "consumer.override.auto.offset.reset", "earliest"), "consumer.override.auto.offset.reset", "share.auto.offset.reset"},
		"unknown setting":      {share, with(least, "consumer.override.fetch.max", "1"), "consumer.override.fetch.max", "unknown share consumer setting"},
		"unknown worker's":     {with(share, "consumer.fetch.max", "1"), least, "consumer.fetch.max", "unknown share consumer setting"},
		"no number":            {share, with(least, "consumer.override.max.poll.records", "many"), "consumer.override.max.poll.records", `"many" is not a whole number`},
		"out of range":         {share, with(least, "consumer.override.max.poll.records", "0"), "consumer.override.max.poll.records", "not between 1"},
		"acquire mode":         {share, with(least, "consumer.override.share.acquire.mode", "x"), "consumer.override.share.acquire.mode", "record_limit"},
		"only a prefix":        {share, with(least, "consumer.override.", "x"), "consumer.override.", "unknown connector key"},
		"a task's prefix":      {share, with(least, "task.", "x"), "task.", "unknown connector key"},
		"no name":              {share, map[string]string{"topics": "a"}, "name", "must be set, or share.group.id"},
		"empty name":           {share, with(least, "name", " "), "name", "empty"},
		"empty group":          {share, with(least, "share.group.id", ""), "share.group.id", "empty"},
		"no topics":            {share, map[string]string{"name": "copy"}, "topics", "required"},
		"an empty topic":       {share, with(least, "topics", "a,,b"), "topics", "empty"},
		"topics in two ways":   {share, with(least, "topics.regex", "b"), "topics.regex", "combined with Topics"},
		"bad regex":            {share, map[string]string{"name": "copy", "topics.regex": "("}, "topics.regex", "missing closing"},
		"tasks":                {share, with(least, "tasks.max", "0"), "tasks.max", "not between"},
		"tolerance":            {share, with(least, "errors.tolerance", "some"), "errors.tolerance", "none, all"},
		"guarantee":            {share, with(least, "processing.guarantee", "twice"), "processing.guarantee", "exactly_once"},
		"no prefix":            {share, with(least, "processing.guarantee", "exactly_once"), "transactional.id.prefix", "empty"},
		"dead letters to read": {share, with(least, "errors.deadletterqueue.topic.name", "a"), "errors.deadletterqueue.topic.name", "one of Topics"},
		"interval":             {share, with(least, "commit.interval.ms", "-1"), "commit.interval.ms", "not between"},
		"worker's interval":    {with(share, "offset.flush.interval.ms", "1s"), least, "offset.flush.interval.ms", "not a whole number"},
	} {
		t.Run(name, func(t *testing.T) {
			cfg, err := sharesink.ParseConfig(tt.worker, tt.connector)
			var ce *sharesink.ConfigError
			require.ErrorAs(t, err, &ce)
			require.Equal(t, tt.key, ce.Key)
			require.Contains(t, ce.Reason, tt.reason)
			require.Contains(t, err.Error(), tt.key)
			require.NotContains(t, err.Error(), "\n", "there is one error")
			require.Zero(t, cfg)
		})
	}
	_, err := sharesink.ParseConfig(share, with(least, "tasks.max", "x", "transforms", "y"))
	require.ErrorContains(t, err, "tasks.max")
	require.ErrorContains(t, err, "transforms")
}

func TestNewRefuses(t *testing.T) {
	nc := unconnected(t)
	good := sharesink.Config{Group: "g", Topics: []string{"a"}}
	for field, change := range map[string]func(*sharesink.Config){
		"Group":                      func(c *sharesink.Config) { c.Group = "" },
		"Topics":                     func(c *sharesink.Config) { c.Topics = nil },
		"Mode":                       func(c *sharesink.Config) { c.Mode = 2 },
		"OnFatal":                    func(c *sharesink.Config) { c.OnFatal = 2 },
		"Tasks":                      func(c *sharesink.Config) { c.Tasks = -1 },
		"TransactionRecords":         func(c *sharesink.Config) { c.TransactionRecords = -1 },
		"TransactionTimeout":         func(c *sharesink.Config) { c.TransactionTimeout = 1 << 62 },
		"TransactionSessionTimeout":  func(c *sharesink.Config) { c.TransactionSessionTimeout = -1 },
		"CommitInterval":             func(c *sharesink.Config) { c.CommitInterval = -1 },
		"StopTimeout":                func(c *sharesink.Config) { c.StopTimeout = -1 },
		"MaxBackoff":                 func(c *sharesink.Config) { c.MaxBackoff = -1 },
		"RetryFor":                   func(c *sharesink.Config) { c.RetryFor = -1 },
		"TransactionalIDPrefix":      func(c *sharesink.Config) { c.Mode = sharesink.ExactlyOnce },
		"DeadLetterTopic":            func(c *sharesink.Config) { c.DeadLetterTopic = "a" },
		"TopicsRegex":                func(c *sharesink.Config) { c.TopicsRegex = "a" },
		"Consumer: max.poll.records": func(c *sharesink.Config) { c.Consumer = map[string]string{"max.poll.records": "x"} },
		"Consumer: x":                func(c *sharesink.Config) { c.Consumer = map[string]string{"x": ""} },
	} {
		t.Run(field, func(t *testing.T) {
			cfg := good
			change(&cfg)
			_, err := sharesink.New(nc, cfg, only(nil))
			var ce *sharesink.ConfigError
			require.ErrorAs(t, err, &ce)
			require.Equal(t, field, ce.Key)
		})
	}
	for _, none := range []*netclient.Client{nil, new(netclient.Client)} {
		_, err := sharesink.New(none, good, only(nil))
		require.ErrorContains(t, err, "netclient")
	}
	_, err := sharesink.New(nc, good, nil)
	require.ErrorContains(t, err, "newTask")
}

// FuzzParseConfig looks for keys that are neither taken nor named, and for
// configurations that New does not take.
func FuzzParseConfig(f *testing.F) {
	f.Add("topics", "a,b", "consumer.override.max.poll.records", "5")
	f.Add("topics.regex", "(", "name", "")
	f.Add("processing.guarantee", "exactly_once", "transactional.id.prefix", "x")
	f.Add("task.x", "y", "tasks.max", "9999999999999999999")
	f.Add("transaction.timeout.ms", "2147483647", "connector.class", "\xff")
	nc := unconnected(f)
	f.Fuzz(func(t *testing.T, k1, v1, k2, v2 string) {
		props := map[string]string{"name": "n", "topics": "t", k1: v1, k2: v2}
		cfg, err := sharesink.ParseConfig(share, props)
		if err == nil {
			if _, err := sharesink.New(nc, cfg, only(nil)); err != nil {
				t.Fatalf("%q: New: %v", props, err)
			}
			return
		}
		var joined interface{ Unwrap() []error }
		if !errors.As(err, &joined) {
			t.Fatalf("%q: %v", props, err)
		}
		for _, err := range joined.Unwrap() {
			var ce *sharesink.ConfigError
			if !errors.As(err, &ce) || ce.Key == "" && k1 != "" && k2 != "" || strings.Contains(ce.Key, "Consumer") {
				t.Fatalf("%q: %v", props, err)
			}
		}
	})
}

func TestAllowlistPermitsOnlyItsOverrides(t *testing.T) {
	worker := map[string]string{
		"consumer.group.protocol":                    "share",
		"connector.client.config.override.policy":    "Allowlist",
		"connector.client.config.override.allowlist": "client.id, max.poll.records",
	}
	connector := map[string]string{"name": "a", "topics": "t", "consumer.override.max.poll.records": "50"}
	cfg, err := sharesink.ParseConfig(worker, connector)
	require.NoError(t, err)
	require.Equal(t, "50", cfg.Consumer["max.poll.records"])

	worker["connector.client.config.override.allowlist"] = "client.id"
	_, err = sharesink.ParseConfig(worker, connector)
	require.ErrorContains(t, err, "policy is Allowlist")
}
