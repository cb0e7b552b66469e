// Package check determines which features a cluster has, and what a loop would lack on it.
//
// It changes nothing. In particular it never sends InitProducerId, which would fence a running loop.
// FindCoordinator creates the internal topics of a new cluster, so it is sent only to check a changelog,
// and not if the brokers say that the group has no coordinator.
package check

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/shell"
	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/netclient"
)

// Status is the result of one check. The values appear in JSON output.
type Status string

// The statuses.
const (
	OK          Status = "ok"
	Unsupported Status = "unsupported" // a feature that is not required
	Warning     Status = "warning"     // a loop runs, but with a risk
	Missing     Status = "missing"     // a loop would fail
	Unverified  Status = "unverified"
)

// Result is the result of one check.
type Result struct {
	Check  string `json:"check"`
	Status Status `json:"status"`
	Detail string `json:"detail,omitempty"`
	Fix    string `json:"fix,omitempty"`
	// Command replaces a Fix that is a command. Run leaves that to the caller, which knows the flags of a ktxn command.
	Command string `json:"command,omitempty"`
	// Table is set for a partition of a changelog.
	Table *TablePartition `json:"table,omitempty"`
}

// FixIsCommand reports whether Fix is a command line, as opposed to advice.
func (r Result) FixIsCommand() bool {
	program, _, _ := strings.Cut(r.Fix, " ")
	return program == "ktxn" || program == "printf" || strings.HasSuffix(program, ".sh")
}

// Loop describes a loop. Without a Group, only the cluster is checked.
type Loop struct {
	Group           string
	Inputs, Outputs []string
	DeadLetters     string
	IDPrefix        string
	Share           bool
	ClaimLog        string
	// Changelog is the changelog topic of the loop's table, if it has one.
	// The loop then has at most one input.
	Changelog   string
	ExpireAfter time.Duration
	// User is the name that the brokers know the client by, for the commands that grant ACLs. It is empty if unknown.
	User string
}

const requestTimeout = 10 * time.Second

type checker struct {
	Loop
	nc      *netclient.Client
	tc      *transport.Client
	tools   shell.KafkaTools
	results []Result

	brokers        []int32
	mayLoseMarkers bool
	hasShareAcks   bool
	isGroupListed  bool
}

// Run checks the cluster and the loop, with the permissions of nc's principal.
func Run(ctx context.Context, nc *netclient.Client, tools shell.KafkaTools, loop Loop) ([]Result, error) {
	c := &checker{Loop: loop, nc: nc, tc: door.Of(nc), tools: tools}
	if err := c.checkCluster(ctx); err != nil {
		return nil, err
	}
	if c.Changelog != "" && len(c.Inputs) == 0 {
		if err := c.deriveInput(ctx); err != nil {
			return nil, err
		}
	}
	if c.Group != "" {
		c.checkLoop(ctx)
	}
	return c.results, context.Cause(ctx)
}

func (c *checker) add(check string, status Status, detail, fix string) {
	c.results = append(c.results, Result{Check: check, Status: status, Detail: detail, Fix: fix})
}

func (c *checker) send(ctx context.Context, call transport.Call) (kmsg.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	res := c.tc.Lookup().Do(ctx, call)
	return res.Resp, res.Err
}

func (c *checker) sendToEach(ctx context.Context, call transport.Call) ([]kmsg.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return c.tc.EveryBroker(ctx, call)
}

func (c *checker) settings(ctx context.Context, kind kmsg.ConfigResourceType, name string) (query.Settings, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return query.DescribeConfigs(ctx, c.tc, transport.AnyNode(), kind, name)
}

// topicInfo is a topic as the principal sees it.
type topicInfo struct {
	err error
	ops operations
}

func (c *checker) describeTopic(ctx context.Context, name string) topicInfo {
	resp, err := c.send(ctx, query.TopicOperationsCall(name))
	if err != nil {
		return topicInfo{err: err}
	}
	topics := resp.(*kmsg.MetadataResponse).Topics
	i := slices.IndexFunc(topics, func(t kmsg.MetadataResponseTopic) bool { return t.Topic != nil && *t.Topic == name })
	if i < 0 {
		return topicInfo{err: fmt.Errorf("the broker's response omits topic %q", name)}
	}
	return topicInfo{kerr.ErrorForCode(topics[i].ErrorCode), operations(topics[i].AuthorizedOperations)}
}

func settingOf(settings query.Settings, name string) string {
	return *cmp.Or(settings[name].Value, new(string))
}
