package clientconfig

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	sdk "github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials/processcreds"
	"github.com/aws/aws-sdk-go-v2/credentials/stscreds"
	"github.com/aws/aws-sdk-go-v2/service/sts"
	"github.com/twmb/franz-go/pkg/sasl/aws"
)

const (
	// awsRefreshMargin is how long before their expiration credentials are replaced.
	awsRefreshMargin = 5 * time.Minute
	// awsTimeout bounds the wait for credentials. The SDK would wait forever for a silent endpoint.
	awsTimeout = time.Minute
)

// awsIdentity says whose credentials are wanted. The zero value leaves that to AWS's standard chain.
type awsIdentity struct{ profile, roleARN, sessionName, stsRegion string }

// awsCredentials gets an identity's credentials when they are needed, and caches them.
type awsCredentials struct{ provider sdk.CredentialsProvider }

// load reads AWS's environment variables and files.
func (id awsIdentity) load() (awsCredentials, error) {
	// The session's name is part of the principal, which a broker does not allow to change when a connection
	// signs in again. By default, the SDK names each session after the time.
	session := cmp.Or(id.sessionName, "ktxn")
	nameRole := func(o *stscreds.AssumeRoleOptions) { o.RoleSessionName = cmp.Or(o.RoleSessionName, session) }
	nameWebIdentity := func(o *stscreds.WebIdentityRoleOptions) { o.RoleSessionName = cmp.Or(o.RoleSessionName, session) }
	refreshEarly := func(o *sdk.CredentialsCacheOptions) { o.ExpiryWindow = awsRefreshMargin }

	cfg, err := config.LoadDefaultConfig(context.Background(),
		config.WithSharedConfigProfile(id.profile),
		config.WithRegion(id.stsRegion),
		config.WithDefaultRegion("aws-global"),
		config.WithAssumeRoleCredentialOptions(nameRole),
		config.WithWebIdentityRoleCredentialOptions(nameWebIdentity),
		config.WithCredentialsCacheOptions(refreshEarly))
	if err != nil {
		return awsCredentials{}, fmt.Errorf("cannot read AWS's settings: %w", err)
	}
	if id.roleARN == "" {
		return awsCredentials{cfg.Credentials}, nil
	}
	role := stscreds.NewAssumeRoleProvider(sts.NewFromConfig(cfg), id.roleARN, nameRole)
	return awsCredentials{sdk.NewCredentialsCache(role, refreshEarly)}, nil
}

// auth returns current credentials. It may be called concurrently.
func (c awsCredentials) auth(ctx context.Context) (aws.Auth, error) {
	ctx, cancel := context.WithTimeout(ctx, awsTimeout)
	defer cancel()
	found, err := c.provider.Retrieve(ctx)
	if errors.As(err, new(*processcreds.ProviderError)) { // it may quote the output, with the secret key
		err = errors.New("the profile's credential_process has failed, or has printed no valid credentials; run it in a shell to see its output")
	}
	if err != nil {
		return aws.Auth{}, fmt.Errorf("cannot get AWS credentials: %w", err)
	}
	return aws.Auth{AccessKey: found.AccessKeyID, SecretKey: found.SecretAccessKey, SessionToken: found.SessionToken}, nil
}
