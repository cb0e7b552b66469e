package txntest

import (
	"slices"
	"strconv"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	renewSetting         = "share.renew.acknowledge.enable"
	deliveryLimitSetting = "share.delivery.count.limit"
)

// groupSetting is a group config that older Kafka releases lack.
type groupSetting struct {
	since    release
	standard string // Kafka's default, if kfake does not have the setting
	inKfake  bool
	boolean  bool
}

var newGroupSettings = map[string]groupSetting{
	deliveryLimitSetting:                        {since: kafka43, inKfake: true},
	"share.partition.max.record.locks":          {since: kafka43, inKfake: true},
	renewSetting:                                {since: kafka43, standard: "true", boolean: true},
	"share.assignment.interval.ms":              {since: kafka43, standard: "1000"},
	"consumer.assignment.interval.ms":           {since: kafka43, standard: "1000"},
	"errors.deadletterqueue.topic.name":         {since: kafka44},
	"errors.deadletterqueue.copy.record.enable": {since: kafka44, standard: "false", boolean: true},
}

// release is a Kafka release that added group configs.
type release uint8

const (
	kafkaOlder release = iota
	kafka43
	kafka44
)

// release returns the release that the cluster emulates, which
// kfake.MaxVersions can lower. It is inferred from the maximum versions of two
// APIs.
func (c *Cluster) release() release {
	switch {
	case c.kfakeKeys[int16(kmsg.TxnOffsetCommit)].MaxVersion >= 6:
		return kafka44
	case c.kfakeKeys[int16(kmsg.DescribeLogDirs)].MaxVersion >= 5:
		return kafka43
	}
	return kafkaOlder
}

// groupSettings stores the group configs that kfake does not support.
type groupSettings struct {
	mu     sync.Mutex
	values map[[2]string]string // by group and name
}

func (s *groupSettings) get(group, name string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if v, ok := s.values[[2]string{group, name}]; ok {
		return v
	}
	return newGroupSettings[name].standard
}

func (s *groupSettings) set(group, name string, value *string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.values == nil {
		s.values = make(map[[2]string]string)
	}
	if value == nil {
		delete(s.values, [2]string{group, name})
	} else {
		s.values[[2]string{group, name}] = *value
	}
}

// alterGroups removes the settings that kfake does not support from a request,
// and renames those that the emulated release lacks so that kfake rejects them.
// Call apply with kfake's response: it stores the removed settings unless kfake
// rejected the rest.
func (c *Cluster) alterGroups(req *kmsg.IncrementalAlterConfigsRequest) (apply func(*kmsg.IncrementalAlterConfigsResponse)) {
	type change struct {
		group, name string
		value       *string
	}
	var changes []change
	for i := range req.Resources {
		res := &req.Resources[i]
		if res.ResourceType != kmsg.ConfigResourceTypeGroupConfig {
			continue
		}
		res.Configs = slices.DeleteFunc(slices.Clone(res.Configs), func(cfg kmsg.IncrementalAlterConfigsRequestResourceConfig) bool {
			setting, ok := newGroupSettings[cfg.Name]
			if !ok || setting.inKfake || setting.since > c.release() {
				return false
			}
			if cfg.Op == kmsg.IncrementalAlterConfigOpDelete {
				cfg.Value = nil
			} else if setting.boolean && (cfg.Value == nil || *cfg.Value != "true" && *cfg.Value != "false") {
				return false // kfake rejects the unknown name
			}
			changes = append(changes, change{res.ResourceName, cfg.Name, cfg.Value})
			return true
		})
		for j := range res.Configs {
			if newGroupSettings[res.Configs[j].Name].since > c.release() {
				res.Configs[j].Name = "unknown: " + res.Configs[j].Name
			}
		}
	}
	return func(resp *kmsg.IncrementalAlterConfigsResponse) {
		for _, ch := range changes {
			for _, res := range resp.Resources {
				if !req.ValidateOnly && res.ErrorCode == 0 && res.ResourceType == kmsg.ConfigResourceTypeGroupConfig && res.ResourceName == ch.group {
					c.groups.set(ch.group, ch.name, ch.value)
				}
			}
		}
	}
}

// describeGroups adds the settings that kfake does not support to its response,
// and removes those that the emulated release lacks.
func (c *Cluster) describeGroups(req *kmsg.DescribeConfigsRequest, resp *kmsg.DescribeConfigsResponse) {
	for i := range resp.Resources {
		res := &resp.Resources[i]
		if res.ResourceType != kmsg.ConfigResourceTypeGroupConfig || res.ErrorCode != 0 {
			continue
		}
		res.Configs = slices.DeleteFunc(res.Configs, func(cfg kmsg.DescribeConfigsResponseResourceConfig) bool {
			return newGroupSettings[cfg.Name].since > c.release()
		})
		for j := range res.Configs {
			if cfg := &res.Configs[j]; cfg.Name == deliveryLimitSetting && cfg.Value == nil {
				cfg.Value = kmsg.StringPtr(strconv.FormatInt(c.config(deliveryLimitConfig), 10))
			}
		}
		for name, setting := range newGroupSettings {
			if setting.inKfake || setting.since > c.release() || !requested(req, res.ResourceName, name) {
				continue
			}
			cfg := kmsg.NewDescribeConfigsResponseResourceConfig()
			cfg.Name, cfg.Value = name, kmsg.StringPtr(c.groups.get(res.ResourceName, name))
			cfg.Source = kmsg.ConfigSourceGroupConfig
			if *cfg.Value == setting.standard {
				cfg.Source = kmsg.ConfigSourceDefaultConfig
			}
			res.Configs = append(res.Configs, cfg)
		}
	}
}

// requested reports whether req includes the named group setting.
func requested(req *kmsg.DescribeConfigsRequest, group, name string) bool {
	for _, res := range req.Resources {
		if res.ResourceType == kmsg.ConfigResourceTypeGroupConfig && res.ResourceName == group {
			return res.ConfigNames == nil || slices.Contains(res.ConfigNames, name)
		}
	}
	return false
}
