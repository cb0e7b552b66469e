package awscreds

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"time"
)

// InstallCommand installs the program that [ErrNoSDK] asks for. It runs in a clone, because the module is not published.
const InstallCommand = "go install -C cmd/ktxn-aws ."

// ErrNoSDK means that there are no fixed keys, and no program is installed that could find other credentials.
var ErrNoSDK = errors.New("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or name a profile that has keys; " +
	"for a role, single sign-on, or the credentials of a pod or instance, install ktxn-aws from a clone of ktxn")

// fromSDK runs ktxn-aws or, failing that, the AWS CLI.
func (c *Chain) fromSDK(ctx context.Context) (credentials, error) {
	if program := c.lookPath("ktxn-aws"); program != "" {
		return run(ctx, "ktxn-aws", program,
			"--profile="+c.Profile, "--role-arn="+c.RoleARN, "--role-session-name="+c.RoleSessionName, "--sts-region="+c.STSRegion)
	}
	program := c.lookPath("aws")
	if program == "" || c.RoleARN != "" {
		return credentials{}, ErrNoSDK
	}
	args := []string{"configure", "export-credentials", "--format=process"}
	if c.Profile != "" {
		args = append(args, "--profile="+c.Profile)
	}
	return run(ctx, "aws configure export-credentials (AWS CLI 2.9 or later)", program, args...)
}

// lookPath searches PATH, and then the directory of this program. It returns "" if neither has the program.
func (c *Chain) lookPath(name string) string {
	dirs := filepath.SplitList(c.Getenv("PATH"))
	if self, err := os.Executable(); err == nil {
		dirs = append(dirs, filepath.Dir(self))
	}
	for _, dir := range dirs {
		if program, err := exec.LookPath(filepath.Join(dir, name)); err == nil && filepath.IsAbs(dir) {
			return program
		}
	}
	return ""
}

func runCredentialProcess(ctx context.Context, command string) (credentials, error) {
	const name = "the profile's credential_process"
	if runtime.GOOS == "windows" {
		return run(ctx, name, "cmd.exe", "/C", command)
	}
	return run(ctx, name, "/bin/sh", "-c", command)
}

const (
	programTimeout = time.Minute
	maxOutput      = 64 << 10
)

// run runs a program that prints credentials. Its errors never quote that output.
func run(ctx context.Context, name, program string, args ...string) (credentials, error) {
	ctx, cancel := context.WithTimeout(ctx, programTimeout)
	defer cancel()
	var stdout, stderr output
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	cmd.WaitDelay = time.Second
	var found credentials
	switch err := cmd.Run(); {
	case ctx.Err() != nil:
		return credentials{}, fmt.Errorf("%s has not finished: %w", name, context.Cause(ctx))
	case err != nil && !errors.Is(err, exec.ErrWaitDelay): // it may leave an agent running
		return credentials{}, fmt.Errorf("%s: %w: %.1000s", name, err, strings.Join(strings.Fields(string(stderr)), " "))
	case json.Unmarshal(stdout, &found) != nil || !found.isComplete():
		return credentials{}, fmt.Errorf("%s has printed no JSON object with AccessKeyId and SecretAccessKey", name)
	}
	return found, nil
}

// output keeps the first maxOutput bytes.
type output []byte

func (o *output) Write(p []byte) (int, error) {
	*o = append(*o, p[:min(len(p), maxOutput-len(*o))]...)
	return len(p), nil
}
