package once

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
)

// buildScript extracts commit $1 into directory $2, replaces its copy of this command and of the test
// kit with the working tree's, and builds the command. The library stays that of the commit.
const buildScript = `set -e
cd "$(git rev-parse --show-toplevel)"
git archive -o "$2/src.tar" --end-of-options "$1"
mkdir "$2/src"
tar -xf "$2/src.tar" -C "$2/src"
for dir in e2e internal/testkit; do
	rm -rf "$2/src/$dir"
	cp -R "$dir" "$2/src/$dir"
done
cd "$2/src"
go build -trimpath -buildvcs=false -tags released -o ../worker ./e2e/cmd/once`

// buildReleased builds the worker against a commit in dir, and returns the executable.
func buildReleased(ctx context.Context, commit, dir string) (string, error) {
	if out, err := exec.CommandContext(ctx, "sh", "-c", buildScript, "sh", commit, dir).CombinedOutput(); err != nil {
		return "", fmt.Errorf("building the worker against %s: %w\n%s", commit, err, out)
	}
	return filepath.Join(dir, "worker"), nil
}
