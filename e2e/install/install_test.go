package install_test

import (
	"archive/zip"
	"bytes"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit"
)

const (
	root    = "../.."
	module  = "github.com/ktxn/ktxn"
	version = "v0.1.0"
)

// copied lists the files of each example that users are meant to copy.
var copied = map[string][]string{
	"committer/commit": {"committer/commit.go"},
	"committer/writer": {"committer/writer.go"},
	"readprocesswrite": {"readprocesswrite/wordcount.go"},
	"session":          {"session/worker.go", "session/resume.go"},
	"sharesink":        {"sharesink/mirror.go"},
	"sourcetask":       {"sourcetask/task.go"},
	"streamstask":      {"streamstask/task.go"},
	"totals":           {"totals/totals.go"},
	"twophase":         {"twophase/bank.go", "twophase/journal.go"},
}

func TestReadmeCommandsAreEnoughToBuildFromAClone(t *testing.T) {
	testkit.Recompiles(t)
	t.Chdir(root)
	commands := regexp.MustCompile(`(?m)^go (mod .+)$`).FindAllSubmatch(read(t, "README.md"), -1)
	require.NotEmpty(t, commands, "the README does not say how to use a clone")
	app := moduleBesideClone(t)
	write(t, filepath.Join(app, "order", "main.go"), read(t, "examples/billing/order/main.go"))
	write(t, filepath.Join(app, "billing", "main.go"), read(t, "examples/billing/main.go"))
	for _, command := range commands {
		goCommand(t, app, strings.Fields(string(command[1]))...)
	}
	goCommand(t, app, "build", "./...")
	requireOnlyLibraryDependencies(t, app)
}

func TestReadmeCommandInstallsTheCommandFromAClone(t *testing.T) {
	testkit.Recompiles(t)
	t.Chdir(root)
	line := regexp.MustCompile("`go (install \\./[^`]+)`").FindSubmatch(read(t, "README.md"))
	require.NotNil(t, line, "the README does not say how to install the command")
	bin := t.TempDir()
	t.Setenv("GOBIN", bin)
	t.Setenv("GIT_ALLOW_PROTOCOL", "none") // the library must come from the working tree
	goCommand(t, ".", strings.Fields(string(line[1]))...)
	require.Contains(t, run(t, bin, installedCommand(t, bin), "version"), "ktxn")
}

// CHANGELOG.md gives this step to a module that has the command as a tool.
func TestCommandIsAToolOfAModuleBesideAClone(t *testing.T) {
	testkit.Recompiles(t)
	t.Chdir(root)
	app := moduleBesideClone(t)
	goCommand(t, app, "mod", "edit", "-replace", module+"=../ktxn", "-tool", module+"/cmd/ktxn")
	goCommand(t, app, "mod", "edit", "-replace", module+"/cmd/ktxn=../ktxn/cmd/ktxn")
	goCommand(t, app, "mod", "tidy")
	require.Contains(t, goCommand(t, app, "tool", "ktxn", "dlq", "--help"), "replay")
}

// moduleBesideClone returns the directory of a new, empty module, for which the working directory is ../ktxn.
func moduleBesideClone(t *testing.T) string {
	t.Helper()
	clone, err := os.Getwd()
	require.NoError(t, err)
	parent := t.TempDir()
	require.NoError(t, os.Symlink(clone, filepath.Join(parent, "ktxn")))
	app := filepath.Join(parent, "shop")
	require.NoError(t, os.Mkdir(app, 0o700))
	goCommand(t, app, "mod", "init", "example.com/shop")
	return app
}

// installedCommand returns the path of the ktxn command in bin, and checks that it runs.
func installedCommand(t *testing.T, bin string) string {
	t.Helper()
	ktxn, err := exec.LookPath(filepath.Join(bin, "ktxn"))
	require.NoError(t, err)
	require.Contains(t, run(t, bin, ktxn, "dlq", "--help"), "replay")
	return ktxn
}

// Where go get finds the module, that must be all that a new module needs to build the getting-started
// service, the copied examples, which may import nothing internal, and any public package.
func TestInstallLineIsEnoughToBuild(t *testing.T) {
	testkit.Recompiles(t)
	t.Chdir(root)
	line := regexp.MustCompile(`(?m)^go (get \S+)$`).FindSubmatch(read(t, "docs/compatibility.md"))
	require.NotNil(t, line, "Compatibility has no install line")

	// Dependencies come from the download cache, so the test needs no network.
	useFreshModuleCache(t, "file://"+publish(t), downloadCache(t))

	app := t.TempDir()
	goCommand(t, app, "mod", "init", "example.com/billing")
	goCommand(t, app, strings.Fields(string(line[1]))...)

	write(t, filepath.Join(app, "main.go"), read(t, "examples/billing/main.go"))
	for example, files := range copied {
		for _, file := range files {
			write(t, filepath.Join(app, example, filepath.Base(file)), read(t, "examples/"+file))
		}
		write(t, filepath.Join(app, example, "main.go"), []byte("package main\n\nfunc main() {}\n"))
	}
	public := regexp.MustCompile(`\[(`+module+`/\S+)\]`).FindAllSubmatch(read(t, "doc.go"), -1)
	require.NotEmpty(t, public)
	build := []string{"build", "./..."}
	for _, link := range public {
		build = append(build, string(link[1]))
	}
	goCommand(t, app, build...)
	requireOnlyLibraryDependencies(t, app)
}

// requireOnlyLibraryDependencies fails if a module has inherited those of the command or the plugins.
func requireOnlyLibraryDependencies(t *testing.T, app string) {
	t.Helper()
	graph := goCommand(t, app, "list", "-m", "-e", "all") // the download cache lacks some .info files
	require.Contains(t, graph, "github.com/twmb/franz-go")
	require.NotRegexp(t, `(?i)cobra|pflag|progressbar|pkcs12|keystore|magiconair|prometheus|opentelemetry|aws|smithy|azure|cloud\.google`, graph)
}

// downloadCache returns the user's download cache as a module proxy.
func downloadCache(t *testing.T) string {
	t.Helper()
	return "file://" + filepath.Join(goCommand(t, ".", "env", "GOMODCACHE"), "cache", "download")
}

// useFreshModuleCache keeps test versions of this module out of the user's cache. With -trimpath, the
// build cache is still shared between runs.
func useFreshModuleCache(t *testing.T, proxies ...string) {
	t.Helper()
	t.Setenv("GOPROXY", strings.Join(proxies, ","))
	t.Setenv("GONOPROXY", "none")
	t.Setenv("GOSUMDB", "off")
	t.Setenv("GOMODCACHE", t.TempDir())
	t.Setenv("GOFLAGS", "-modcacherw -trimpath")
	t.Setenv("GOWORK", "off")
}

// publish returns a directory that serves the working tree as a module proxy.
func publish(t *testing.T) string {
	t.Helper()
	var zipped bytes.Buffer
	archive := zip.NewWriter(&zipped)
	require.NoError(t, fs.WalkDir(os.DirFS("."), ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && name != "." && (name[0] == '.' || isModule(name)):
			return fs.SkipDir
		case name != "go.mod" && path.Ext(name) != ".go":
			return nil
		}
		w, err := archive.CreateHeader(&zip.FileHeader{Name: module + "@" + version + "/" + name})
		if err == nil {
			_, err = w.Write(read(t, name))
		}
		return err
	}))
	require.NoError(t, archive.Close())

	proxy := t.TempDir()
	for name, content := range map[string][]byte{
		"list":            []byte(version + "\n"),
		version + ".info": []byte(`{"Version":"` + version + `"}`),
		version + ".mod":  read(t, "go.mod"),
		version + ".zip":  zipped.Bytes(),
	} {
		write(t, filepath.Join(proxy, module, "@v", name), content)
	}
	return proxy
}

func isModule(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, "go.mod"))
	return err == nil
}

func goCommand(t *testing.T, dir string, args ...string) string {
	t.Helper()
	return run(t, dir, "go", args...)
}

func run(t *testing.T, dir, program string, args ...string) string {
	t.Helper()
	out, err := tryRun(t, dir, program, args...)
	require.NoError(t, err, "%s %s\n%s", program, strings.Join(args, " "), out)
	return out
}

func tryRun(t *testing.T, dir, program string, args ...string) (string, error) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

func read(t *testing.T, name string) []byte {
	t.Helper()
	content, err := os.ReadFile(name)
	require.NoError(t, err)
	return content
}

func write(t *testing.T, name string, content []byte) {
	t.Helper()
	require.NoError(t, os.MkdirAll(filepath.Dir(name), 0o700))
	require.NoError(t, os.WriteFile(name, content, 0o600))
}
