package shell

import "strings"

// Variable is a shell variable that stands for a value that only the operator knows.
type Variable string

// The variables in commands for Kafka's tools.
const (
	AdminConfig   Variable = "ADMIN_CONFIG"   // the path of an administrator's Java properties file
	LoopPrincipal Variable = "LOOP_PRINCIPAL" // such as User:CN=billing
)

// Word returns a reference to v. While v is unset or empty, the shell does not run a command that has it.
// With a placeholder such as User:NAME, kafka-acls.sh would succeed, and grant the ACL to a user of that name.
func (v Variable) Word() string { return `"${` + string(v) + `:?}"` }

// OptionalFlag returns a word that expands to flag=value if v is set, and to nothing otherwise.
func (v Variable) OptionalFlag(flag string) string {
	return "${" + string(v) + `:+"` + flag + "=$" + string(v) + `"}`
}

// IsUsedIn reports whether a command in text refers to v.
func (v Variable) IsUsedIn(text string) bool { return strings.Contains(text, "${"+string(v)+":") }

// KafkaTools formats commands for the scripts that come with Kafka.
type KafkaTools struct {
	Brokers   []string // as host:port
	IsSecured bool     // the brokers expect TLS or SASL
}

// Command returns a command for a tool. The connection options come first, because kafka-features.sh and
// kafka-transactions.sh reject them after the subcommand.
//
// The command does not repeat ktxn's own --command-config. "ktxn check" runs with a service's credentials, which
// cannot grant the ACLs that they lack. That file may also be kcat's, or be completed by flags and variables that
// Java does not read.
func (k KafkaTools) Command(tool string, args ...string) string {
	return Join(tool) + k.connection() + " " + Join(args...)
}

// connection returns the connection options, with a leading space.
func (k KafkaTools) connection() string {
	options := " " + Join("--bootstrap-server", strings.Join(k.Brokers, ","))
	if k.IsSecured {
		options += " --command-config " + AdminConfig.Word()
	}
	return options
}
