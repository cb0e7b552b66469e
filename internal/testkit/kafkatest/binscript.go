package kafkatest

import (
	"context"
	"fmt"
)

// binScriptClasses has the main class of each script in Kafka's bin directory that RunBinScript knows.
var binScriptClasses = map[string]string{
	"kafka-acls.sh":            "org.apache.kafka.tools.AclCommand",
	"kafka-configs.sh":         "org.apache.kafka.tools.ConfigCommand",
	"kafka-consumer-groups.sh": "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand",
	"kafka-get-offsets.sh":     "org.apache.kafka.tools.GetOffsetShell",
	"kafka-share-groups.sh":    "org.apache.kafka.tools.consumer.group.ShareGroupCommand",
	"kafka-transactions.sh":    "org.apache.kafka.tools.TransactionsCommand",
}

// RunBinScript runs the Java tool behind a script of Kafka's bin directory in dir, and returns its stdout.
// The tool is that of release 4.4.0, whichever release the brokers run.
func RunBinScript(ctx context.Context, dir, script string, args ...string) (string, error) {
	class, ok := binScriptClasses[script]
	if !ok {
		return "", fmt.Errorf("kafkatest: the main class of %s is unknown", script)
	}
	inst, err := install(ctx, "4.4.0")
	if err != nil {
		return "", err
	}
	out, err := run(ctx, dir, inst.java, inst.command(class, args...)...)
	return string(out), err
}
