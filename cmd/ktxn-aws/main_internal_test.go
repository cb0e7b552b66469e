package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// fakeAWS hides the machine's own credentials, and serves STS and a container's endpoint on loopback. The access
// key that it issues describes the request.
func fakeAWS(t *testing.T) (url string) {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/container" {
			fmt.Fprint(w, `{"AccessKeyId":"container","SecretAccessKey":"secret","Token":"token","Expiration":"2100-01-02T00:00:00Z"}`)
			return
		}
		fmt.Fprintf(w, `<%[1]sResponse><%[1]sResult><Credentials><AccessKeyId>%[1]s %[2]s %[3]s</AccessKeyId><SecretAccessKey>secret</SecretAccessKey>`+
			`<SessionToken>token</SessionToken><Expiration>2100-01-02T00:00:00Z</Expiration></Credentials></%[1]sResult></%[1]sResponse>`,
			r.FormValue("Action"), r.FormValue("RoleArn"), r.FormValue("RoleSessionName"))
	}))
	t.Cleanup(server.Close)
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	t.Setenv("HOME", t.TempDir())
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	t.Setenv("AWS_ENDPOINT_URL_STS", server.URL) // the chain ignores AWS_ENDPOINT_URL
	t.Setenv("HTTPS_PROXY", server.URL)          // no request leaves the machine
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", fileWith(t, "[base]\naws_access_key_id=base\naws_secret_access_key=made-up"))
	t.Setenv("AWS_CONFIG_FILE", fileWith(t, "[profile admin]\nrole_arn=admin\nrole_session_name=night\nsource_profile=base"))
	return server.URL
}

func fileWith(t *testing.T, text string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
	return name
}

func requireKey(t *testing.T, want string, args ...string) {
	t.Helper()
	var stdout, stderr strings.Builder
	require.Zero(t, run(t.Context(), args, &stdout, &stderr), &stderr)
	require.Contains(t, stdout.String(), `"AccessKeyId":"`+want+`","SecretAccessKey":"secret","SessionToken":"token","Expiration":"2100-01-`)
}

func TestContainer(t *testing.T) {
	t.Setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", fakeAWS(t)+"/container")
	requireKey(t, "container", "--profile=", "--role-arn=", "--role-session-name=", "--sts-region=")
}

func TestWebIdentity(t *testing.T) {
	fakeAWS(t)
	t.Setenv("AWS_WEB_IDENTITY_TOKEN_FILE", fileWith(t, "made-up"))
	t.Setenv("AWS_ROLE_ARN", "pod")
	requireKey(t, "AssumeRoleWithWebIdentity pod ktxn")
	t.Setenv("AWS_ROLE_SESSION_NAME", "night")
	requireKey(t, "AssumeRoleWithWebIdentity pod night")
}

func TestRoles(t *testing.T) {
	fakeAWS(t)
	requireKey(t, "AssumeRole admin night", "--profile=admin")
	requireKey(t, "AssumeRole kafka ktxn", "--profile=base", "--role-arn=kafka")
	t.Setenv("AWS_CONFIG_FILE", fileWith(t, "[default]\nrole_arn=admin\nsource_profile=base"))
	requireKey(t, "AssumeRole admin ktxn")
}

func TestFailurePrintsNoCredentials(t *testing.T) {
	fakeAWS(t)
	for args, code := range map[string]int{"": 1, "--profile=missing": 1, "--profile=base help": 2} {
		var stdout, stderr strings.Builder
		require.Equal(t, code, run(t.Context(), strings.Fields(args), &stdout, &stderr), args)
		require.Empty(t, stdout.String())
		require.NotEmpty(t, stderr.String())
	}
}

func TestOutputOfACredentialProcessIsNotShown(t *testing.T) {
	fakeAWS(t)
	t.Setenv("AWS_CONFIG_FILE", fileWith(t, "[default]\ncredential_process=echo hunter2"))
	for _, role := range []string{"", "kafka"} {
		var output strings.Builder
		require.Equal(t, 1, run(t.Context(), []string{"--role-arn=" + role}, &output, &output))
		require.NotContains(t, output.String(), "hunter2")
		require.Contains(t, output.String(), "credential_process")
	}
}
