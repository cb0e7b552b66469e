// Package released builds the working tree's test programs against the library of an earlier commit.
package released

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
)

// buildScript extracts commit $1 into directory $2, replaces its test programs and its test kit with the
// working tree's, and builds the command in $3.
const buildScript = `set -e
cd "$(git rev-parse --show-toplevel)"
git archive -o "$2/src.tar" --end-of-options "$1"
mkdir "$2/src"
tar -xf "$2/src.tar" -C "$2/src"
for dir in "${3%%/*}" internal/testkit; do
	rm -rf "$2/src/$dir"
	cp -R "$dir" "$2/src/$dir"
done
if [ ! -d "$2/src/internal/wait" ]; then # the test programs use it, and the first releases lack it
	cp -R internal/wait "$2/src/internal/wait"
fi
tags=released
if [ -f "$2/src/state/table.go" ]; then
	tags=$tags,released_with_tables
fi
go build -C "$2/src/$3" -buildvcs=false -tags "$tags" -o "$2/worker" .`

// Build builds a command such as e2e/cmd/once with the build tag released, and returns the executable. dir
// is the absolute path of an empty directory. A commit that has state.Table also gets the tag released_with_tables.
// The process must run in a clone that has the commit.
func Build(ctx context.Context, commit, command, dir string) (string, error) {
	if out, err := exec.CommandContext(ctx, "sh", "-c", buildScript, "sh", commit, dir, command).CombinedOutput(); err != nil {
		return "", fmt.Errorf("building %s against %s: %w\n%s", command, commit, err, out)
	}
	return filepath.Join(dir, "worker"), nil
}
