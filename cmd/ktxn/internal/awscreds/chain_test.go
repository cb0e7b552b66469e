//go:build unix

package awscreds_test

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/awscreds"
)

type vars = map[string]string

// machine returns an environment whose home directory has the given files, and is all of PATH.
func machine(t *testing.T, env, files vars) func(string) string {
	t.Helper()
	home := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(home, ".aws"), 0o700))
	for name, text := range files {
		require.NoError(t, os.WriteFile(filepath.Join(home, name), []byte(text), 0o700))
	}
	return func(name string) string {
		if name == "HOME" || name == "PATH" {
			return home
		}
		return env[name]
	}
}

// echoesArguments prints credentials whose key is the program's arguments.
const echoesArguments = `#!/bin/sh
echo "{\"Version\":1,\"AccessKeyId\":\"$*\",\"SecretAccessKey\":\"secret\"}"`

func TestOrderOfSources(t *testing.T) {
	files := vars{
		"aws": echoesArguments,
		".aws/credentials": "[default]\r\naws_access_key_id = DEFAULT\r\naws_secret_access_key = secret\r\n" +
			"[ops]\naws_access_key_id=OPS\naws_secret_access_key=secret\naws_session_token=/token==\n" +
			"[admin]\naws_access_key_id=BASE\naws_secret_access_key=secret\n",
		".aws/config": "[default]\naws_session_token = stale\ns3 =\n  max_queue_size = 10\n[profile admin]\nrole_arn = arn\nsource_profile = admin\n" +
			`[profile vault]` + "\n" + `credential_process = echo '{"AccessKeyId":"VAULT","SecretAccessKey":"secret"}'`,
	}
	keys := vars{"AWS_ACCESS_KEY_ID": "ENV", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_SESSION_TOKEN": "/env", "AWS_PROFILE": "ops"}
	const cli = "configure export-credentials --format=process"
	for name, c := range map[string]struct {
		env           vars
		profile, want string
	}{
		"environment":        {keys, "", "ENV/env"},
		"configured profile": {keys, "ops", "OPS/token=="},
		"AWS_PROFILE":        {vars{"AWS_PROFILE": "ops"}, "", "OPS/token=="},
		"default profile":    {nil, "", "DEFAULT"},
		"credential_process": {nil, "vault", "VAULT"},
		"web identity":       {vars{"AWS_WEB_IDENTITY_TOKEN_FILE": "token"}, "", cli},
		"role beside keys":   {nil, "admin", cli + " --profile=admin"},
		"unknown profile":    {nil, "ops.eu", cli + " --profile=ops.eu"},
	} {
		t.Run(name, func(t *testing.T) {
			auth, err := (&awscreds.Chain{Getenv: machine(t, c.env, files), Profile: c.profile}).Auth(t.Context())
			require.NoError(t, err)
			require.Equal(t, c.want, auth.AccessKey+auth.SessionToken)
			require.Equal(t, "secret", auth.SecretKey)
		})
	}
}

func TestRoleIsNeverIgnored(t *testing.T) {
	keys := vars{"AWS_ACCESS_KEY_ID": "ENV", "AWS_SECRET_ACCESS_KEY": "secret"}
	chain := &awscreds.Chain{Getenv: machine(t, keys, vars{"aws": echoesArguments}), RoleARN: "arn", RoleSessionName: "night", STSRegion: "eu"}
	_, err := chain.Auth(t.Context())
	require.ErrorIs(t, err, awscreds.ErrNoSDK)

	chain.Getenv = machine(t, keys, vars{"ktxn-aws": echoesArguments})
	auth, err := chain.Auth(t.Context())
	require.NoError(t, err)
	require.Equal(t, "--profile= --role-arn=arn --role-session-name=night --sts-region=eu", auth.AccessKey)
}

func TestCredentialsAreCachedUntilShortlyBeforeTheyExpire(t *testing.T) {
	for left, isCached := range map[time.Duration]bool{time.Hour: true, time.Minute: false} {
		chain := &awscreds.Chain{Getenv: machine(t, nil, vars{"ktxn-aws": "#!/bin/sh\n" +
			`echo '{"AccessKeyId":"'$$'","SecretAccessKey":"secret","Expiration":"` + time.Now().Add(left).Format(time.RFC3339) + `"}'`})}
		first, err := chain.Auth(t.Context())
		require.NoError(t, err)
		second, err := chain.Auth(t.Context())
		require.NoError(t, err)
		require.Equal(t, isCached, first == second, left)
	}
}

func TestErrorsHaveTheCauseAndNoSecret(t *testing.T) {
	for want, getenv := range map[string]func(string) string{
		"set both":          machine(t, vars{"AWS_SECRET_ACCESS_KEY": "hunter2"}, nil),
		"install ktxn-aws":  machine(t, nil, vars{".aws/credentials": "[default]\nhunter2"}),
		"token has expired": machine(t, nil, vars{"aws": "#!/bin/sh\necho hunter2; echo token has expired >&2; exit 1"}),
		"no JSON object":    machine(t, nil, vars{"aws": "#!/bin/sh\necho hunter2"}),
	} {
		_, err := (&awscreds.Chain{Getenv: getenv}).Auth(t.Context())
		require.ErrorContains(t, err, want)
		require.NotContains(t, err.Error(), "hunter2")
	}
}

func TestProgramThatHangsEndsWithTheContext(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	_, err := (&awscreds.Chain{Getenv: machine(t, nil, vars{"aws": "#!/bin/sh\nexec sleep 1000"})}).Auth(ctx)
	require.ErrorIs(t, err, context.DeadlineExceeded)
}

func TestCredentialsOutliveAFailedRefreshUntilTheyExpire(t *testing.T) {
	for _, left := range []time.Duration{4 * time.Minute, -time.Minute} {
		chain := &awscreds.Chain{Getenv: machine(t, nil, vars{"ktxn-aws": "#!/bin/sh\n" +
			`echo '{"AccessKeyId":"KEY","SecretAccessKey":"secret","Expiration":"` + time.Now().Add(left).Format(time.RFC3339) + `"}'`})}
		_, err := chain.Auth(t.Context())
		require.NoError(t, err)
		chain.Getenv = machine(t, nil, vars{"ktxn-aws": "#!/bin/sh\nexit 1"})
		auth, err := chain.Auth(t.Context())
		require.Equal(t, left > 0, err == nil && auth.AccessKey == "KEY", left)
	}
}
