package main

import (
	"context"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/child"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txntest"
)

const (
	plainModule = "org.apache.kafka.common.security.plain.PlainLoginModule"
	scramModule = "org.apache.kafka.common.security.scram.ScramLoginModule"
)

func TestSASLFromAPropertiesFile(t *testing.T) {
	t.Parallel()
	const password = `p"a\s;s ${x}=/ü`
	for mechanism, module := range map[string]string{"PLAIN": plainModule, "SCRAM-SHA-256": scramModule, "SCRAM-SHA-512": scramModule} {
		c := txntest.NewCluster(t, txntest.NumBrokers(1), txntest.Superuser(mechanism, "ann", password))
		text := "# a comment\nbootstrap.servers = " + c.ListenAddrs()[0] + "\nsecurity.protocol: sasl_plaintext  \nsasl.mechanism=" + mechanism +
			"\nsasl.jaas.config=" + module + " required \\\n  username=ann /* or bob */ \\\n  " + `password="p\\"a\\\\s;s ${x}=/ü";`
		for _, saved := range []string{text, "\ufeff" + strings.ReplaceAll(text, "\n", "\r\n"), asUTF16(t, text), strings.ReplaceAll(text, "ü", "\xfc")} {
			invocation{}.expect(t, exitOK, "list", "--command-config", savedAs(t, "client.properties", saved))
		}
	}
}

func TestFlagsBeatTheEnvironmentWhichBeatsTheFile(t *testing.T) {
	c := txntest.NewCluster(t, txntest.NumBrokers(1), txntest.Superuser("PLAIN", "ann", "hunter2"))
	file := savedAs(t, "client.properties", "bootstrap.servers=invalid\nsecurity.protocol=SASL_PLAINTEXT\nsasl.jaas.config="+plainModule+` required username="bob" password="hunter2";`)
	in := invocation{env: map[string]string{"KTXN_COMMAND_CONFIG": file}}
	require.Contains(t, in.expect(t, exitUsage, "list").stderr, "bootstrap.servers in "+file)
	in.env["KTXN_BROKERS"] = "SASL_PLAINTEXT://" + c.ListenAddrs()[0]
	require.Contains(t, in.expect(t, exitUnreachable, "list").stderr, "check the user, the password")
	in.expect(t, exitOK, "list", "--sasl-username=ann")
	in.env["KTXN_SASL_USERNAME"] = "ann"
	in.expect(t, exitOK, "list")
	in.expect(t, exitUnreachable, "list", "--sasl-username=bob")
	require.Contains(t, in.expect(t, exitUsage, "list", "--brokers=").stderr, "--brokers is empty")
	in.env["KTXN_SASL_PASSWORD"] = "hunter3"
	require.NotContains(t, in.expect(t, exitUnreachable, "list").stderr, "hunter")
	require.NotContains(t, in.expect(t, exitOK, "list", "--help").stdout, "hunter")
}

func TestBadSettingsGetAdviceAndShowNoSecret(t *testing.T) {
	c := txntest.NewCluster(t, txntest.NumBrokers(1))
	const jaas = "sasl.jaas.config="
	const handler = "sasl.mechanism=OAUTHBEARER\nsasl.login.callback.handler.class="
	const tokenURL = "sasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url="
	const login = jaas + plainModule + ` required username="ann" password="hunter2";`
	for text, want := range map[string]string{
		"security.protocol=TLS":                       `"TLS"; it must be one of`,
		"security.protocol=SASL_SSL\\\n" + login:      "not shown",
		"sasl.mechanism=PLAIN\\\n" + login:            "not shown",
		"bootstrap.servers=a:1\\\n" + login:           "write brokers as host:port",
		"bootstrap.servers=ann:hunter2@a:1":           "write brokers as host:port",
		"bootstrap.servers=":                          "no brokers are given",
		"sasl.mechanism=GSSAPI":                       "Kerberos",
		"sasl.mechanism=OAUTHBEARER\n" + login:        "needs a token",
		"sasl.mechanism=DIGEST-MD5":                   "use a listener that accepts",
		jaas + "com.sun.Krb5LoginModule required;":    "Kerberos",
		jaas + "my.OwnLoginModule required;":          "OwnLoginModule is not supported",
		"security.protocol=SASL_SSL":                  "needs a user",
		"sasl.username=ann":                           "KTXN_SASL_PASSWORD",
		"sasl.username=ann\nsasl.password=hunter2":    "needs a mechanism",
		strings.TrimSuffix(login, ";"):                "with the semicolon",
		strings.TrimSuffix(login, `";`):               "with the semicolon",
		strings.Replace(login, " pass", "\npass", 1):  "with a backslash",
		jaas + "hunter2 required;":                    "it must read",
		"\n" + `ssl.keystore.password=hunter2\uXYZW`:  "line 3 is not a valid property",
		"config.providers=f\nsasl.password=${f:path}": "config.providers.f.class",
		"a=\x00hunter2":                               "not a text file",

		"security.protocol=SASL_SSL\nsasl.kerberos.service.name=kafka":                                     "selects Kerberos",
		handler + "com.google.GcpLoginCallbackHandler":                                                     "Google's PLAIN login",
		handler + "my.Handler":                                                                             `"my.Handler", which only Java can run`,
		tokenURL + "ann:hunter2@127.0.0.1":                                                                 "must be an https, http or file URL",
		tokenURL + "http://" + c.ListenAddrs()[0]:                                                          "needs a client ID and secret",
		"sasl.oauthbearer.token.file=f\nsasl.oauthbearer.extensions=hunter2":                               "must read name=value",
		"sasl.oauthbearer.assertion.private.key.pem=hunter2\n" + tokenURL + "http://" + c.ListenAddrs()[0]: "signing an OAuth assertion",

		"ssl.keystore.location=-----BEGIN PRIVATE KEY----- hunter2":                  "not shown",
		"ssl.truststore.certificates=-----BEGIN CERTIFICATE-----\nhunter2":           "no END line",
		"ssl.truststore.certificates=-----BEGIN X----- hunter2 -----END X-----":      "not valid base64",
		"ssl.truststore.certificates=hunter2":                                        "not PEM, PKCS#12 or JKS",
		"ssl.keystore.key=hunter2":                                                   "needs a certificate",
		"security.protocol=SSL\nssl.endpoint.identification.algorithm=http":          "it must be https",
		"security.protocol=PLAINTEXT\nbootstrap.servers=SSL://" + c.ListenAddrs()[0]: "change one of them",
	} {
		file := savedAs(t, "client.properties", "bootstrap.servers="+c.ListenAddrs()[0]+"\n"+text)
		r := invocation{}.expect(t, exitUsage, "list", "--command-config", file)
		require.Contains(t, r.stderr, want, text)
		require.NotContains(t, r.stdout+r.stderr, "hunter", text)
	}
	in := invocation{seeds: c.ListenAddrs()}
	require.Contains(t, in.expect(t, exitUsage, "list", "--security-protocol=PLAINTEXT", "--tls-ca=ca.pem", "--command-config", savedAs(t, "empty", "")).stderr, "no effect")
	require.Zero(t, c.Requests(txntest.AnyKey))
}

// The parser quotes such a line, and leaks a goroutine that would fail this process.
func TestPropertyWithoutANameIsNotShown(t *testing.T) {
	_, err := child.Run(t.Context(), io.Discard, "list", "--command-config", savedAs(t, "client.properties", "sasl.password\n=hunter2\n"))
	require.ErrorContains(t, err, "line 2 is not a valid property")
	require.NotContains(t, err.Error(), "hunter")
}

func TestCommandsOnASecuredKafka(t *testing.T) {
	t.Parallel()
	c := kafkatest.Shared(t, kafkatest.Secured())
	k := kafkaTxnKit(t, c)
	kept, dropped := k.writer("kept").prepare("kept"), k.writer("dropped").open("dropped").id
	as := func(user string) invocation {
		return invocation{stdin: txnLines(kept), env: map[string]string{"KTXN_COMMAND_CONFIG": savedAs(t, "client.properties", c.JavaProperties(user))}}
	}
	admin := as(kafkatest.SuperUser)
	require.Contains(t, admin.expect(t, exitOK, "list", "--prefix", k.mark).stdout, dropped)

	user := kafkatest.UniqueID(t)
	require.Contains(t, as(user).expect(t, exitUnreachable, "list").stderr, "check the user, the password")
	require.NoError(t, c.AddUser(k.Ctx(), user))
	require.Contains(t, as(user).expect(t, exitFailed, "describe", dropped).stderr, "missing DESCRIBE ACL")
	require.Contains(t, as(user).expect(t, exitFailed, "commit").stdout, "missing WRITE ACL")

	admin.expect(t, exitOK, "commit")
	admin.expect(t, exitOK, "abort", dropped, "--yes")
	require.Equal(t, []string{"kept"}, testkit.Values(k.Committed()))

	require.Contains(t, k.ktxn(exitUnreachable, "", "list").stderr, "--security-protocol")
	require.Contains(t, k.ktxn(exitUnreachable, "", "list", "--security-protocol=SSL").stderr, "--tls-ca")
	plain := invocation{seeds: kafkatest.Shared(t, kafkatest.Latest()).Seeds()}
	require.Contains(t, plain.expect(t, exitUnreachable, "list", "--security-protocol=SSL").stderr, "security protocol is SSL")
}

// The durations are those of the bubble's clock.
func TestUnreachableClusterFailsWithAdvice(t *testing.T) {
	for name, c := range map[string]struct{ seeds, broken, want string }{
		"refused":          {"refused:1", "", "check the host and port, and that the broker is running"},
		"silent":           {"silent:1", "", "silent:1: no response; check"},
		"wrong advertised": {"alias:1", "advertised", "check advertised.listeners"},
		"one seed of many": {"silent:1,refused:1,alias:1", "", ""},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				k := embeddedTxnKit(t, txntest.InMemory(), txntest.NumBrokers(1))
				dial, advertised := k.Dial, k.Seeds[0]
				k.Seeds = []string{c.seeds}
				k.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
					switch {
					case addr == "silent:1":
						conn, peer := net.Pipe()
						go func() { _, _ = io.Copy(io.Discard, peer) }()
						return conn, nil
					case addr == "refused:1", addr == advertised && c.broken != "":
						return nil, &net.OpError{Op: "dial", Net: network, Err: io.ErrClosedPipe}
					}
					return dial(ctx, network, advertised)
				}
				began := time.Now()
				r := <-k.start(t.Context(), "", "list")
				require.Less(t, time.Since(began), 10*time.Second)
				require.Contains(t, r.stderr, c.want)
				require.Equal(t, map[bool]int{true: exitOK, false: exitUnreachable}[c.want == ""], r.code, r.stderr)
			})
		})
	}
}

func TestWaitForACoordinatorIsReportedAndBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := embeddedTxnKit(t, txntest.InMemory(), txntest.NumBrokers(1))
		k.embedded.Inject(txntest.Fault{
			Key: int16(kmsg.DescribeTransactions), Node: txntest.AnyNode, Times: -1, Action: txntest.Answer, Code: kerr.CoordinatorLoadInProgress.Code,
		})
		r := <-k.start(t.Context(), "", "describe", "a", "--timeout=2m")
		require.Equal(t, exitFailed, r.code)
		require.Regexp(t, `(?s)^still waiting for .*COORDINATOR_LOAD_IN_PROGRESS.*ktxn: .*--timeout of 2m0s has expired`, r.stderr)

		done := k.start(t.Context(), "", "describe", "a")
		synctest.Wait()
		k.embedded.Close()
		r = <-done
		require.Equal(t, exitUnreachable, r.code)
		require.Regexp(t, `(?s)no broker responds; waiting.*ktxn: .*no broker has responded for 30s`, r.stderr)
	})
}
