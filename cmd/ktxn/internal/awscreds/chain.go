// Package awscreds finds the credentials for Amazon MSK in AWS's standard chain.
//
// It reads fixed keys from the environment or a profile. For every source that takes a request, such as single
// sign-on, a role or an instance's metadata, it runs a program that has AWS's SDK, as kubectl does.
//
// Importing the SDK here would put it into the module graph of everyone who uses the library. Making the command
// a module of its own would break "go run ./cmd/ktxn" and "go tool ktxn" in existing scripts.
package awscreds

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/sasl/aws"
	"golang.org/x/sync/semaphore"
)

// Chain finds and caches credentials. Only Getenv is required.
type Chain struct {
	Getenv func(string) string
	// Profile overrides both AWS_PROFILE and the keys in the environment.
	Profile string
	// RoleARN is a role to assume with the credentials that the chain finds.
	RoleARN, RoleSessionName, STSRegion string

	once   sync.Once
	turn   *semaphore.Weighted // guards cached, so that connections to many brokers run one program
	cached credentials
}

// credentials has the JSON format of a credential_process.
//
//nolint:tagliatelle // the names are AWS's
type credentials struct {
	AccessKeyID     string    `json:"AccessKeyId"`
	SecretAccessKey string    `json:"SecretAccessKey"`
	SessionToken    string    `json:"SessionToken"`
	Expiration      time.Time `json:"Expiration"`
}

func (c credentials) isComplete() bool { return c.AccessKeyID != "" && c.SecretAccessKey != "" }

// refreshBefore is how long before their expiration credentials are replaced.
const refreshBefore = 5 * time.Minute

// Auth returns current credentials. It may be called concurrently.
func (c *Chain) Auth(ctx context.Context) (aws.Auth, error) {
	c.once.Do(func() { c.turn = semaphore.NewWeighted(1) })
	if err := c.turn.Acquire(ctx, 1); err != nil {
		return aws.Auth{}, err
	}
	defer c.turn.Release(1)
	expiresSoon := !c.cached.Expiration.IsZero() && time.Until(c.cached.Expiration) < refreshBefore
	if !c.cached.isComplete() || expiresSoon {
		if found, err := c.find(ctx); err == nil {
			c.cached = found
		} else if time.Now().After(c.cached.Expiration) { // until then, the source may recover
			return aws.Auth{}, fmt.Errorf("cannot get AWS credentials: %w", err)
		}
	}
	return aws.Auth{AccessKey: c.cached.AccessKeyID, SecretKey: c.cached.SecretAccessKey, SessionToken: c.cached.SessionToken}, nil
}

func (c *Chain) find(ctx context.Context) (credentials, error) {
	if c.RoleARN != "" {
		return c.fromSDK(ctx)
	}
	if c.Profile == "" {
		env := credentials{
			AccessKeyID: c.Getenv("AWS_ACCESS_KEY_ID"), SecretAccessKey: c.Getenv("AWS_SECRET_ACCESS_KEY"), SessionToken: c.Getenv("AWS_SESSION_TOKEN"),
		}
		switch {
		case env.isComplete():
			return env, nil
		case env.AccessKeyID != "" || env.SecretAccessKey != "": // the next source would be another identity
			return credentials{}, errors.New("set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or neither")
		case c.Getenv("AWS_WEB_IDENTITY_TOKEN_FILE") != "": // it precedes the profiles
			return c.fromSDK(ctx)
		}
	}
	switch p := c.readProfile(); {
	case p.needsSDK():
	case p.keys().isComplete():
		return p.keys(), nil
	case p["credential_process"] != "":
		return runCredentialProcess(ctx, p["credential_process"])
	}
	return c.fromSDK(ctx)
}
