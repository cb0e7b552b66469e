package clientconfig

import (
	"context"
	"testing"

	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/aws"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/awstest"
)

// This is the snippet of docs/security.md. It is tested here because no other module has the SDK.

func mskIAM(ctx context.Context) (sasl.Mechanism, error) {
	cfg, err := config.LoadDefaultConfig(ctx) // github.com/aws/aws-sdk-go-v2/config
	if err != nil {
		return nil, err
	}
	return aws.ManagedStreamingIAM(func(ctx context.Context) (aws.Auth, error) {
		c, err := cfg.Credentials.Retrieve(ctx) // cached until they expire
		return aws.Auth{AccessKey: c.AccessKeyID, SecretKey: c.SecretAccessKey, SessionToken: c.SessionToken}, err
	}), nil
}

func TestSnippetSignsWithTheChainsCredentials(t *testing.T) {
	t.Setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", awstest.Start(t).ContainerURL)
	t.Setenv("AWS_REGION", "eu-west-1")
	mechanism, err := mskIAM(t.Context())
	require.NoError(t, err)
	_, signed, err := mechanism.Authenticate(t.Context(), "localhost:9098")
	require.NoError(t, err)
	require.Regexp(t, `container/\d+/eu-west-1/kafka-cluster`, string(signed))
	require.Contains(t, string(signed), `"x-amz-security-token":"token"`)
}
