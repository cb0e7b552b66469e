package kafkatest

import (
	"context"
	"fmt"
	"strings"
)

// shareScriptClasses has the main class of each script of Kafka's bin directory that administers share groups.
var shareScriptClasses = map[string]string{
	"kafka-configs.sh":      "org.apache.kafka.tools.ConfigCommand",
	"kafka-share-groups.sh": "org.apache.kafka.tools.consumer.group.ShareGroupCommand",
}

// RunShareScript runs a command line of kafka-share-groups.sh or kafka-configs.sh, and returns its stdout. The line
// must have no quotes. The tool is that of release 4.4.0, whichever release the brokers run.
func RunShareScript(ctx context.Context, line string) (string, error) {
	script, args, _ := strings.Cut(line, " ")
	class, ok := shareScriptClasses[script]
	if !ok {
		return "", fmt.Errorf("kafkatest: the main class of %s is unknown", script)
	}
	inst, err := install(ctx, "4.4.0")
	if err != nil {
		return "", err
	}
	out, err := run(ctx, "", inst.java, inst.command(class, strings.Fields(args)...)...)
	return string(out), err
}
