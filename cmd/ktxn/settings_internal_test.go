package main

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txntest"
)

// settingsTrial runs list against a cluster that has one user, with the password hunter2.
type settingsTrial struct {
	t    *testing.T
	addr string
	env  map[string]string
}

func newSettingsTrial(t *testing.T, user string) *settingsTrial {
	t.Helper()
	c := txntest.NewCluster(t, txntest.NumBrokers(1), txntest.Superuser("PLAIN", user, "hunter2"))
	return &settingsTrial{t, c.ListenAddrs()[0], make(map[string]string)}
}

// list returns stderr. The properties override a SASL_PLAINTEXT connection to the cluster.
func (s *settingsTrial) list(code int, properties ...string) string {
	s.t.Helper()
	file := savedAs(s.t, "client.properties", "bootstrap.servers="+s.addr+"\nsecurity.protocol=SASL_PLAINTEXT\n"+strings.Join(properties, "\n"))
	stderr := invocation{env: s.env}.expect(s.t, code, "list", "--command-config", file).stderr
	require.NotContains(s.t, stderr, "hunter")
	return stderr
}

func TestSettingsBootstrapServerIsBrokers(t *testing.T) {
	addr := txntest.NewCluster(t, txntest.NumBrokers(1)).ListenAddrs()[0]
	in := invocation{env: map[string]string{"KTXN_BROKERS": "invalid"}}
	in.expect(t, exitOK, "--bootstrap-server", addr, "list")
	in.expect(t, exitOK, "list", "--bootstrap-server="+addr+","+addr)
	require.Contains(t, in.expect(t, exitUsage, "list", "--bootstrap-server=").stderr, "is empty")
}

func TestSettingsFromTheLoginFile(t *testing.T) {
	s := newSettingsTrial(t, "ann")
	const other = plainModule + ` required username="bob" password="hunter3";`
	file := savedAs(t, "my login.conf", "// a comment\nKafkaServer{"+other+"};\nKafkaClient {\n com.sun.Krb5LoginModule optional;\n"+
		plainModule+" required\n username=\"${who}\"\n password=hunter2;\n};\nClient {"+other+"};")
	const option = "-Xmx1g -Dwho=ann -Djava.security.auth.login.config="
	for _, location := range []string{file, "=" + file, "file:" + file} {
		s.env["KAFKA_OPTS"] = option + "replaced " + option + `"` + location + `"`
		s.list(exitOK, "sasl.mechanism=PLAIN")
	}
	require.Contains(t, s.list(exitUsage), "in KAFKA_OPTS selects Kerberos")
	require.Contains(t, s.list(exitUnreachable, "sasl.jaas.config="+other), "ignored in KAFKA_OPTS: java.security.auth.login.config")

	for text, want := range map[string]string{"KafkaClient {" + other + "}": "both semicolons", "KafkaServer {" + other + "};": "no section KafkaClient"} {
		s.env["KAFKA_OPTS"] = option + savedAs(t, "login.conf", text)
		require.Contains(t, s.list(exitUsage, "sasl.mechanism=PLAIN"), want)
	}
	// A login file that is not needed is not read, and does not turn SASL on.
	s.list(exitOK, "sasl.mechanism=PLAIN", "sasl.username=ann", "sasl.password=hunter2")
	invocation{seeds: txntest.NewCluster(t, txntest.NumBrokers(1)).ListenAddrs(), env: s.env}.expect(t, exitOK, "list")
}

func TestSettingsFromConfigProviders(t *testing.T) {
	s := newSettingsTrial(t, "ann")
	s.env["WHO"], s.env["ADDR"] = "ann", s.addr
	file, dir := savedAs(t, "secrets", "pw = hunter2\n"), filepath.Dir(savedAs(t, "pw", "hunter2"))
	with := func(password string) string {
		const class = ".class=org.apache.kafka.common.config.provider."
		return "config.providers=f, e,d\nconfig.providers.f" + class + "FileConfigProvider\nconfig.providers.e" + class + "EnvVarConfigProvider\n" +
			"config.providers.d" + class + "DirectoryConfigProvider\nbootstrap.servers=${e:ADDR}\nssl.truststore.location=${e:UNUSED}\n" +
			"sasl.jaas.config=" + plainModule + ` required username="${e:WHO}" password="${` + password + `}";`
	}
	s.list(exitOK, with("f:"+file+":pw"))
	s.list(exitOK, with("d:"+dir+":pw"), "config.providers.d.param.allowed.paths="+dir)
	require.Contains(t, s.list(exitUsage, with("f:"+file+":pw"), "config.providers.f.param.allowed.paths="+dir), "does not allow")
	require.Contains(t, s.list(exitUsage, with("f:"+file+":pw"), "config.providers.e.param.allowlist.pattern=ADDR|W"), `does not allow the variable "WHO"`)
	require.Contains(t, s.list(exitUsage, with("f:"+file+":other")), `has no property "other"`)
	require.Contains(t, s.list(exitUsage, with("e:UNSET")), `"UNSET" is not set`)
	require.Contains(t, s.list(exitUnreachable, with("f:"+savedAs(t, "secrets", "pw=hunter2 ")+":pw")), "white space")
	require.Contains(t, s.list(exitUnreachable, with("vault:hunter")), "config.providers does not list")
	require.Contains(t, s.list(exitUsage, with("f:missing:pw")), `cannot read "missing"`)
	s.env["KTXN_SASL_USERNAME"], s.env["KTXN_SASL_PASSWORD"] = "ann", "hunter2"
	s.list(exitOK, with("f:missing:pw"))
}

func TestSettingsOfKcat(t *testing.T) {
	s := newSettingsTrial(t, `corp\tom`)
	file := "bootstrap.servers=\nmetadata.broker.list=" + s.addr + "\nsasl.mechanisms=PLAIN\nsasl.password=hunter2"
	s.list(exitOK, file, `sasl.username=corp\tom`)
	s.list(exitOK, file, `sasl.username=corp\\tom`)
	require.Contains(t, s.list(exitUnreachable, file, `sasl.username=corp\\ann`), "backslash in sasl.username was read as a Java escape")
}

func TestSettingsThatWereIgnoredAreNamedOnlyOnFailure(t *testing.T) {
	s := newSettingsTrial(t, "ann")
	login := func(password string) string {
		return "acks=all\nssl.keystore.type=JKS\nsasl.jaas.config=" + plainModule + " required username=ann password=" + password + ";"
	}
	const leftovers = "consumer.sasl.password=hunter2\nssl.truststore.location=missing\nsasl.kerberos.service.name=kafka"
	require.NotContains(t, s.list(exitOK, login("hunter2"), leftovers), "ignored")
	require.NotContains(t, s.list(exitUnreachable, login("hunter3")), "Note")
	require.Regexp(t, "ignored in .*: consumer.sasl.password, sasl.kerberos.service.name, ssl.truststore.location. Note: ignored in sasl.jaas.config .*: realm\n",
		s.list(exitUnreachable, login("hunter3 realm=a"), leftovers))
}

func TestSettingsThatImplyTLSAreNamed(t *testing.T) {
	t.Parallel()
	s := &settingsTrial{t: t, addr: kafkatest.Shared(t, kafkatest.Latest()).Seeds()[0]}
	trust := storeProperties("truststore", savedAs(t, "ca.pem", issueCert(t, "ca", nil).certPEM), "")
	require.Contains(t, s.list(exitUnreachable, "security.protocol=", trust), "SSL was chosen because ssl.truststore.location")
}
