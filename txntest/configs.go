package txntest

import (
	"fmt"
	"math"
	"strconv"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	maxTimeoutConfig     = "transaction.max.timeout.ms"
	deliveryLimitConfig  = "group.share.delivery.count.limit"
	lockSweepConfig      = "share.record.lock.sweep.interval.ms"
	cleanerBackoffConfig = "log.cleaner.backoff.ms"
)

// neverMillis is an interval of 100 years, which even a simulated clock does not reach.
const neverMillis int64 = 100 * 365 * 24 * 60 * 60 * 1000

// ownConfigs are the broker configs that the proxy enforces instead of kfake.
// Given the user's values, kfake would expire transactions and locks that are
// still valid by the proxy's clock, archive records that the proxy must
// redeliver, and lose committed records in compaction. kfake therefore gets values
// that disable this. standard is the default: Kafka's, or kfake's for the cleaner.
var ownConfigs = map[string]struct{ kfake, standard int64 }{
	maxTimeoutConfig:     {math.MaxInt32 - 1, 900_000},
	deliveryLimitConfig:  {math.MaxInt32 - 1, 5},
	lockSweepConfig:      {0, 5000},
	cleanerBackoffConfig: {neverMillis, 3_600_000},
}

// config returns the user's value of one of ownConfigs, or its default.
func (c *Cluster) config(name string) int64 {
	if value, ok := c.configs.Load(name); ok {
		return value.(int64)
	}
	return ownConfigs[name].standard
}

// takeConfigs checks whether the user has set any of ownConfigs in kfake. It
// saves those values and resets kfake's.
func (c *Cluster) takeConfigs() error {
	req := kmsg.NewPtrDescribeConfigsRequest()
	res := kmsg.NewDescribeConfigsRequestResource()
	res.ResourceType, res.ResourceName = kmsg.ConfigResourceTypeBroker, ""
	req.Resources = append(req.Resources, res)
	kresp, err := c.callKfake(req)
	if err != nil {
		return err
	}
	described := kresp.(*kmsg.DescribeConfigsResponse).Resources[0].Configs
	found := false
	for _, cfg := range described {
		mine, ok := ownConfigs[cfg.Name]
		if !ok || cfg.Value == nil {
			continue
		}
		if value, err := strconv.ParseInt(*cfg.Value, 10, 64); err == nil && value != mine.kfake {
			c.configs.Store(cfg.Name, value)
			found = true
		}
	}
	switch {
	case !found:
		return nil
	case c.kfakeSupports(kmsg.IncrementalAlterConfigs):
		return c.resetConfigs()
	case c.kfakeSupports(kmsg.AlterConfigs):
		return c.replaceConfigs(described)
	}
	return nil
}

// resetConfigs gives kfake its values of ownConfigs.
func (c *Cluster) resetConfigs() error {
	to := kmsg.NewIncrementalAlterConfigsRequestResource()
	to.ResourceType = kmsg.ConfigResourceTypeBroker
	for name, mine := range ownConfigs {
		cfg := kmsg.NewIncrementalAlterConfigsRequestResourceConfig()
		cfg.Name, cfg.Value = name, kmsg.StringPtr(strconv.FormatInt(mine.kfake, 10))
		to.Configs = append(to.Configs, cfg)
	}
	req := kmsg.NewPtrIncrementalAlterConfigsRequest()
	req.Resources = append(req.Resources, to)
	resp, err := c.callKfake(req)
	if err != nil {
		return err
	}
	return resetError(resp.(*kmsg.IncrementalAlterConfigsResponse).Resources[0].ErrorCode)
}

// replaceConfigs is resetConfigs for versions before Kafka 2.3. AlterConfigs deletes the
// configs that a request omits, so it repeats the user's other ones.
func (c *Cluster) replaceConfigs(current []kmsg.DescribeConfigsResponseResourceConfig) error {
	values := make(map[string]*string)
	for _, cfg := range current {
		if !cfg.IsDefault {
			values[cfg.Name] = cfg.Value
		}
	}
	for name, mine := range ownConfigs {
		values[name] = kmsg.StringPtr(strconv.FormatInt(mine.kfake, 10))
	}
	to := kmsg.NewAlterConfigsRequestResource()
	to.ResourceType = kmsg.ConfigResourceTypeBroker
	for name, value := range values {
		to.Configs = append(to.Configs, kmsg.AlterConfigsRequestResourceConfig{Name: name, Value: value})
	}
	req := kmsg.NewPtrAlterConfigsRequest()
	req.Resources = append(req.Resources, to)
	resp, err := c.callKfake(req)
	if err != nil {
		return err
	}
	return resetError(resp.(*kmsg.AlterConfigsResponse).Resources[0].ErrorCode)
}

func resetError(code int16) error {
	if code != 0 {
		return fmt.Errorf("txntest: resetting kfake's broker configs: %w", kerr.ErrorForCode(code))
	}
	return nil
}

// kfakeSupports reports whether kfake.MaxVersions allows a request.
func (c *Cluster) kfakeSupports(key kmsg.Key) bool {
	_, ok := c.kfakeKeys[int16(key)]
	return ok
}

// canAlterConfigs reports whether takeConfigs can reset kfake's values.
func (c *Cluster) canAlterConfigs() bool {
	return c.kfakeSupports(kmsg.IncrementalAlterConfigs) || c.kfakeSupports(kmsg.AlterConfigs)
}

// handleAlterConfigs serves AlterConfigs and IncrementalAlterConfigs.
func handleAlterConfigs(c *conn, r *request) (kmsg.Response, action) {
	apply := func(*kmsg.IncrementalAlterConfigsResponse) {}
	switch req := r.req.(type) {
	case *kmsg.AlterConfigsRequest:
		for _, res := range req.Resources {
			for _, cfg := range res.Configs {
				c.cluster.recordLogAppendTime(cfg.Name, cfg.Value)
			}
		}
	case *kmsg.IncrementalAlterConfigsRequest:
		for _, res := range req.Resources {
			for _, cfg := range res.Configs {
				c.cluster.recordLogAppendTime(cfg.Name, cfg.Value)
			}
		}
		apply = c.cluster.alterGroups(req)
	}
	resp, err := c.call(r.req)
	if err != nil || c.cluster.takeConfigs() != nil {
		return nil, hangup
	}
	c.cluster.cleaner.schedule(c.cluster.config(cleanerBackoffConfig))
	if resp, ok := resp.(*kmsg.IncrementalAlterConfigsResponse); ok {
		apply(resp)
	}
	return resp, respond
}

// handleDescribeConfigs fills in the values that kfake does not store.
func handleDescribeConfigs(c *conn, r *request) (kmsg.Response, action) {
	resp, act := c.respondFromKfake(r.req)
	if act != respond {
		return nil, act
	}
	c.cluster.describeGroups(r.req.(*kmsg.DescribeConfigsRequest), resp.(*kmsg.DescribeConfigsResponse))
	for _, res := range resp.(*kmsg.DescribeConfigsResponse).Resources {
		for i, cfg := range res.Configs {
			if _, ok := ownConfigs[cfg.Name]; ok && res.ResourceType == kmsg.ConfigResourceTypeBroker && cfg.Value != nil {
				res.Configs[i].Value = kmsg.StringPtr(strconv.FormatInt(c.cluster.config(cfg.Name), 10))
			}
		}
	}
	return resp, respond
}
