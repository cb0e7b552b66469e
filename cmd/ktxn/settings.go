package main

import (
	"fmt"
	"strings"

	"github.com/spf13/pflag"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/clientconfig"
)

// connectionFlags are the flags, by the property that they set. None takes a secret: other
// users can see a process's arguments.
var connectionFlags = map[string]struct{ name, short, usage string }{
	"bootstrap.servers":       {"brokers", "b", "seed brokers, as `host:port,...`"},
	clientconfig.FileProperty: {"command-config", "", "the properties `file` of a Java client or kcat"},
	"security.protocol":       {"security-protocol", "", "`protocol`: PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL"},
	"sasl.mechanism":          {"sasl-mechanism", "", "`mechanism`: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER or AWS_MSK_IAM"},
	"sasl.username":           {"sasl-username", "", "SASL `user`, whose password is in KTXN_SASL_PASSWORD"},
	"ssl.truststore.location": {"tls-ca", "", "PEM, PKCS#12 or JKS `file`, or a directory, with the certificates to trust"},
	"ssl.keystore.location":   {"tls-cert", "", "PEM, PKCS#12 or JKS `file` with the client's certificate"},
	"ssl.key.location":        {"tls-key", "", "PEM `file` with the client's key, unless --tls-cert has it"},
}

func (c *connection) addFlags(flags *pflag.FlagSet) {
	c.flags = flags
	for property, f := range connectionFlags {
		if property == "bootstrap.servers" {
			flags.StringSliceP(f.name, f.short, nil, f.usage)
		} else {
			flags.StringP(f.name, f.short, "", f.usage)
		}
	}
	flags.Func("bootstrap-server", "the same as --brokers `host:port,...`", func(value string) error { return flags.Set("brokers", value) })
}

func (c *connection) loadConfig(getenv func(string) string) (*clientconfig.Config, error) {
	flags := make(map[string]clientconfig.Flag)
	for property, f := range connectionFlags {
		flag := c.flags.Lookup(f.name)
		value := flag.Value.String()
		if list, ok := flag.Value.(pflag.SliceValue); ok {
			value = strings.Join(list.GetSlice(), ",")
		}
		if flag.Changed && value == "" { // an unset shell variable must not select another cluster
			return nil, fmt.Errorf("--%s is empty", f.name)
		}
		flags[property] = clientconfig.Flag{Name: f.name, Value: value}
	}
	return clientconfig.Load(flags, getenv)
}
