// Package awstest stands in for AWS in tests, so that its SDK sends no request beyond loopback.
package awstest

import (
	"fmt"
	"html"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The credentials that the server issues have this secret key and session token.
const (
	Secret = "hunter2"
	Token  = "token"
)

// Server serves STS and a container's endpoint. The access key that it issues describes the request: it is
// "container", or the action, the role and the session's name, joined by dots.
type Server struct {
	// ContainerURL is the value for AWS_CONTAINER_CREDENTIALS_FULL_URI.
	ContainerURL string
	// Lifetime holds the time.Duration for which new credentials are valid. It starts as an hour.
	Lifetime atomic.Int64
	// Requests counts the credentials that were issued.
	Requests atomic.Int32
	// Authorization is that header of the last request. It names the key and the region of the signature.
	Authorization atomic.Pointer[string]
}

// Start hides the machine's own credentials, disables the metadata service, and points the SDK at a new server.
// The shared files have the profile "base" with keys, and "admin", which assumes a role with them.
func Start(t *testing.T) *Server {
	t.Helper()
	s := new(Server)
	s.Lifetime.Store(int64(time.Hour))
	server := httptest.NewServer(http.HandlerFunc(s.issue))
	t.Cleanup(server.Close)
	s.ContainerURL = server.URL + "/container"

	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	t.Setenv("HOME", t.TempDir())
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	t.Setenv("AWS_ENDPOINT_URL_STS", server.URL) // the chain ignores AWS_ENDPOINT_URL
	t.Setenv("HTTPS_PROXY", server.URL)          // no request leaves the machine
	SetFile(t, "AWS_SHARED_CREDENTIALS_FILE", "[base]\naws_access_key_id=base\naws_secret_access_key="+Secret)
	SetFile(t, "AWS_CONFIG_FILE", "[profile admin]\nrole_arn=admin\nrole_session_name=night\nsource_profile=base")
	return s
}

// SetFile makes an environment variable name a new file with the text.
func SetFile(t *testing.T, variable, text string) {
	t.Helper()
	name := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
	t.Setenv(variable, name)
}

func (s *Server) issue(w http.ResponseWriter, r *http.Request) {
	s.Requests.Add(1)
	s.Authorization.Store(new(r.Header.Get("Authorization")))
	expiration := time.Now().Add(time.Duration(s.Lifetime.Load())).UTC().Format(time.RFC3339)
	if r.URL.Path == "/container" {
		fmt.Fprintf(w, `{"AccessKeyId":"container","SecretAccessKey":%q,"Token":%q,"Expiration":%q}`, Secret, Token, expiration)
		return
	}
	action := html.EscapeString(r.FormValue("Action"))
	key := html.EscapeString(action + "." + r.FormValue("RoleArn") + "." + r.FormValue("RoleSessionName"))
	fmt.Fprintf(w, `<%[1]sResponse><%[1]sResult><Credentials><AccessKeyId>%s</AccessKeyId><SecretAccessKey>%s</SecretAccessKey>`+
		`<SessionToken>%s</SessionToken><Expiration>%s</Expiration></Credentials></%[1]sResult></%[1]sResponse>`,
		action, key, Secret, Token, expiration)
}
