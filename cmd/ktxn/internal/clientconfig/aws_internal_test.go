package clientconfig

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	sdk "github.com/aws/aws-sdk-go-v2/aws"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/sasl/aws"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/awstest"
)

func awsAuthOf(ctx context.Context, id awsIdentity) (aws.Auth, error) {
	credentials, err := id.load()
	if err != nil {
		return aws.Auth{}, err
	}
	return credentials.auth(ctx)
}

func requireIssuedKey(t *testing.T, want string, id awsIdentity) {
	t.Helper()
	auth, err := awsAuthOf(t.Context(), id)
	require.NoError(t, err)
	require.Equal(t, aws.Auth{AccessKey: want, SecretKey: awstest.Secret, SessionToken: awstest.Token}, auth)
}

func TestAWSContainer(t *testing.T) {
	t.Setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", awstest.Start(t).ContainerURL)
	requireIssuedKey(t, "container", awsIdentity{})
}

func TestAWSWebIdentity(t *testing.T) {
	awstest.Start(t)
	awstest.SetFile(t, "AWS_WEB_IDENTITY_TOKEN_FILE", "made-up")
	t.Setenv("AWS_ROLE_ARN", "pod")
	requireIssuedKey(t, "AssumeRoleWithWebIdentity.pod.ktxn", awsIdentity{})
	t.Setenv("AWS_ROLE_SESSION_NAME", "night")
	requireIssuedKey(t, "AssumeRoleWithWebIdentity.pod.night", awsIdentity{})
}

func TestAWSRoles(t *testing.T) {
	awstest.Start(t)
	requireIssuedKey(t, "AssumeRole.admin.night", awsIdentity{profile: "admin"})
	requireIssuedKey(t, "AssumeRole.kafka.ktxn", awsIdentity{profile: "base", roleARN: "kafka"})
	awstest.SetFile(t, "AWS_CONFIG_FILE", "[default]\nrole_arn=admin\nsource_profile=base")
	requireIssuedKey(t, "AssumeRole.admin.ktxn", awsIdentity{})
}

func TestAWSOrderOfSources(t *testing.T) {
	type vars = map[string]string
	keys := vars{"AWS_ACCESS_KEY_ID": "ENV", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_SESSION_TOKEN": "/env", "AWS_PROFILE": "ops"}
	for name, c := range map[string]struct {
		env           vars
		profile, want string
	}{
		"environment":        {keys, "", "ENV/env"},
		"awsProfileName":     {keys, "ops", "OPS/token=="},
		"AWS_PROFILE":        {vars{"AWS_PROFILE": "ops"}, "", "OPS/token=="},
		"default profile":    {nil, "", "DEFAULT"},
		"credential_process": {nil, "vault", "VAULT"},
		"role beside keys":   {nil, "admin", "AssumeRole.arn.ktxn" + awstest.Token},
	} {
		t.Run(name, func(t *testing.T) {
			awstest.Start(t)
			awstest.SetFile(t, "AWS_SHARED_CREDENTIALS_FILE", "[default]\r\naws_access_key_id = DEFAULT\r\naws_secret_access_key = secret\r\n"+
				"[ops]\naws_access_key_id=OPS\naws_secret_access_key=secret\naws_session_token=/token==\n"+
				"[admin]\naws_access_key_id=BASE\naws_secret_access_key=secret\n")
			awstest.SetFile(t, "AWS_CONFIG_FILE", "[default]\ns3 =\n  max_queue_size = 10\n"+
				"[profile admin]\nrole_arn = arn\nsource_profile = admin\n"+
				"[profile vault]\n"+`credential_process = echo '{"Version":1,"AccessKeyId":"VAULT","SecretAccessKey":"secret"}'`)
			for variable, value := range c.env {
				t.Setenv(variable, value)
			}
			auth, err := awsAuthOf(t.Context(), awsIdentity{profile: c.profile})
			require.NoError(t, err)
			require.Equal(t, c.want, auth.AccessKey+auth.SessionToken)
		})
	}
}

func TestAWSCredentialsAreCachedUntilShortlyBeforeTheyExpire(t *testing.T) {
	for _, id := range []awsIdentity{{profile: "admin"}, {profile: "base", roleARN: "kafka"}} {
		for lifetime, wantRequests := range map[time.Duration]int32{time.Hour: 1, time.Minute: 2} {
			server := awstest.Start(t)
			server.Lifetime.Store(int64(lifetime))
			credentials, err := id.load()
			require.NoError(t, err)
			for range 2 {
				_, err := credentials.auth(t.Context())
				require.NoError(t, err)
			}
			require.Equal(t, wantRequests, server.Requests.Load(), "%+v for %v", id, lifetime)
		}
	}
}

func TestAWSErrorsHaveTheCauseAndNoSecret(t *testing.T) {
	for name, c := range map[string]struct {
		id           awsIdentity
		config, want string
	}{
		"no source":        {awsIdentity{}, "[default]\nhunter2", "cannot get AWS credentials"},
		"unknown profile":  {awsIdentity{profile: "ops.eu"}, "", "ops.eu"},
		"half of the keys": {awsIdentity{}, "[default]\naws_secret_access_key=hunter2", "partial credentials"},
		"legacy retries":   {awsIdentity{}, "[default]\nretry_mode=legacy", "retry_mode"},
		"process":          {awsIdentity{}, "[default]\ncredential_process=echo hunter2", "credential_process"},
		"process and role": {awsIdentity{roleARN: "kafka"}, "[default]\ncredential_process=echo hunter2", "credential_process"},
	} {
		t.Run(name, func(t *testing.T) {
			awstest.Start(t)
			awstest.SetFile(t, "AWS_CONFIG_FILE", c.config)
			_, err := awsAuthOf(t.Context(), c.id)
			require.ErrorContains(t, err, c.want)
			require.NotContains(t, err.Error(), "hunter2")
		})
	}
}

// The durations are those of the bubble's clock.
func TestAWSSourceThatHangsEndsWithTheContextOrAfterAMinute(t *testing.T) {
	for timeout, want := range map[time.Duration]time.Duration{time.Second: time.Second, time.Hour: time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			silent := sdk.CredentialsProviderFunc(func(context.Context) (sdk.Credentials, error) {
				<-t.Context().Done()
				return sdk.Credentials{}, context.Canceled
			})
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			began := time.Now()
			_, err := awsCredentials{sdk.NewCredentialsCache(silent)}.auth(ctx)
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.Equal(t, want, time.Since(began))
		})
	}
}
