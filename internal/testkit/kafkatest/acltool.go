package kafkatest

import (
	"context"
	"fmt"
)

// RunACLTool runs Kafka's kafka-acls.sh with exactly these arguments. The cluster must run Kafka 4.0 or later.
func RunACLTool(ctx context.Context, c *Cluster, args ...string) error {
	inst, err := install(ctx, c.spec.Version)
	if err != nil {
		return err
	}
	out, err := run(ctx, "", inst.java, inst.command("org.apache.kafka.tools.AclCommand", args...)...)
	if err != nil {
		return fmt.Errorf("kafkatest: kafka-acls.sh printed %q: %w", out, err)
	}
	return nil
}
