// Command ktxn-aws prints the credentials that AWS's standard chain finds, in the format of a
// credential_process. The ktxn command runs it to sign in to Amazon MSK, so you only need to install it in
// your PATH:
//
//	go install -C cmd/ktxn-aws .   # in a clone of the repository
//	AWS_PROFILE=prod ktxn --command-config msk.properties list
//
// You do not need ktxn-aws if your keys are in the environment or in a profile, because
// [github.com/ktxn/ktxn/cmd/ktxn] reads those itself. It is for roles, web identities and single sign-on:
// see [AWS credentials]. If you run it by hand, note that its output includes the secret key.
//
// ktxn-aws is a module of its own, so that users of the library do not depend on AWS's SDK.
//
// [AWS credentials]: https://github.com/ktxn/ktxn/blob/main/docs/reference/aws.md
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"

	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials/processcreds"
	"github.com/aws/aws-sdk-go-v2/credentials/stscreds"
	"github.com/aws/aws-sdk-go-v2/service/sts"
)

func main() { os.Exit(run(context.Background(), os.Args[1:], os.Stdout, os.Stderr)) }

// identity says whose credentials are wanted. The zero value leaves that to the environment.
type identity struct{ profile, roleARN, sessionName, stsRegion string }

func run(ctx context.Context, args []string, stdout, stderr io.Writer) (exitCode int) {
	var id identity
	flags := flag.NewFlagSet("ktxn-aws", flag.ContinueOnError)
	flags.SetOutput(stderr)
	flags.StringVar(&id.profile, "profile", "", "the profile in AWS's shared files")
	flags.StringVar(&id.roleARN, "role-arn", "", "a role to assume")
	flags.StringVar(&id.sessionName, "role-session-name", "", "the name of the role's session (default ktxn)")
	flags.StringVar(&id.stsRegion, "sts-region", "", "the region in which roles are assumed")
	if flags.Parse(args) != nil {
		return 2
	}
	if flags.NArg() > 0 { // "ktxn-aws help" must not print a secret
		flags.Usage()
		return 2
	}
	if err := id.printCredentials(ctx, stdout); err != nil {
		fmt.Fprintln(stderr, err)
		return 1
	}
	return 0
}

func (id identity) printCredentials(ctx context.Context, w io.Writer) error {
	// The session is part of the principal, which a broker does not allow to change when a connection
	// signs in again. By default, the SDK names each session after the time.
	session := cmp.Or(id.sessionName, "ktxn")
	nameRole := func(o *stscreds.AssumeRoleOptions) { o.RoleSessionName = cmp.Or(o.RoleSessionName, session) }
	nameWebIdentity := func(o *stscreds.WebIdentityRoleOptions) { o.RoleSessionName = cmp.Or(o.RoleSessionName, session) }
	cfg, err := config.LoadDefaultConfig(ctx,
		config.WithSharedConfigProfile(id.profile), config.WithRegion(id.stsRegion), config.WithDefaultRegion("aws-global"),
		config.WithAssumeRoleCredentialOptions(nameRole), config.WithWebIdentityRoleCredentialOptions(nameWebIdentity))
	if err != nil {
		return err
	}
	provider := cfg.Credentials
	if id.roleARN != "" {
		provider = stscreds.NewAssumeRoleProvider(sts.NewFromConfig(cfg), id.roleARN, nameRole)
	}
	found, err := provider.Retrieve(ctx)
	if errors.As(err, new(*processcreds.ProviderError)) { // it may quote the output, with the secret key
		return errors.New("the profile's credential_process has failed, or has printed no valid credentials; run it in a shell to see its output")
	}
	if err != nil {
		return err
	}
	response := processcreds.CredentialProcessResponse{
		Version: 1, AccessKeyID: found.AccessKeyID, SecretAccessKey: found.SecretAccessKey, SessionToken: found.SessionToken,
	}
	if found.CanExpire {
		response.Expiration = &found.Expires
	}
	return json.NewEncoder(w).Encode(response) //nolint:gosec // printing the secret is the purpose
}
