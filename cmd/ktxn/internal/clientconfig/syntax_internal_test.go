package clientconfig

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestJAASStringsAreReadAsInJava(t *testing.T) {
	module, err := parseJAAS("shaded.ScramLoginModule REQUIRED\n// c\n" + `username = 'a"b' password="\101\t\q\\" empty="" braces={a} tokenauth=true ; `)
	require.NoError(t, err)
	require.Equal(t, map[string]string{"username": `a"b`, "password": "A\tq\\", "empty": "", "braces": "{a}", "tokenauth": "true"}, module.options)
}

func FuzzJAAS(f *testing.F) {
	f.Add(`KafkaClient { a.PlainLoginModule required a="b" c=d; }; Empty {};`)
	f.Add(`a.PlainLoginModule required a='b';`)
	f.Fuzz(func(t *testing.T, text string) {
		_, _ = parseJAAS(text)
		if modules, err := parseLoginFile(text); err == nil {
			require.NotEmpty(t, modules)
		}
	})
}

func TestBackslashesInAFileForKcat(t *testing.T) {
	for written, want := range map[string]string{
		`corp\user`:       `corp\user`,
		`a\\b\n`:          `a\\b\n`,
		`ends\`:           `ends\`,
		`a\\b\=\u00fc`:    `a\b=ü`,
		"con\\\n  tinued": "continued",
	} {
		values, err := parseProperties(new(settings).escapeKcatValues("sasl.password=" + written + "\nclient.id=a"))
		require.NoError(t, err)
		require.Equal(t, map[string]string{"sasl.password": want, "client.id": "a"}, values)
	}
	const forJava = `ssl.key.password=a\tb`
	require.Equal(t, forJava, new(settings).escapeKcatValues(forJava))
}

func TestKcatsBrokersHaveADefaultPort(t *testing.T) {
	seeds, _, err := parseBrokers(setting{property: kcatBrokers, value: "a,b:1"})
	require.NoError(t, err)
	require.Equal(t, []string{"a:9092", "b:1"}, seeds)
}
