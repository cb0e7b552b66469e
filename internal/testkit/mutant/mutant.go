// Package mutant breaks one rule of the library at a time, to show that a test notices. Each subject, such as the inbox or
// the marker repair, has a file that lists its mutants.
//
// A mutant is a change to the text of the library, which the go command applies with -overlay. So the
// library needs no switch that turns a rule off, and the checkout is not modified.
package mutant

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// Mutant is a defect, and the test that must fail with it.
type Mutant struct {
	// Name states the defect as subject/defect, such as "relay/deletes-rows-before-the-commit". The subject is
	// also the name of the file that lists the mutant. Write the name whole, so that grep finds it.
	Name    string
	Edits   []Edit
	Package string // the test's directory, relative to the repository's root, with slashes
	Test    string // a pattern for go test's -run
}

// Edit replaces text that occurs exactly once in a file.
type Edit struct {
	File     string // relative to the repository's root, with slashes
	Old, New string
}

// in returns m with its test in another package.
func (m Mutant) in(pkg string) Mutant {
	m.Package = pkg
	return m
}

var all []Mutant

// register is called by the init function of each subject's file.
func register(mutants ...Mutant) { all = append(all, mutants...) }

// All returns every mutant.
func All() []Mutant { return slices.Clone(all) }

// Root returns the repository's root, which must contain the working directory.
func Root() (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "e2e", "databases", "go.mod")); err == nil {
			return dir, nil
		}
	}
	return "", errors.New("mutant: the working directory is not in a checkout of ktxn")
}

// WriteOverlay writes the named mutant's files below dir, and returns the argument for the go command's -overlay.
func WriteOverlay(name, dir string) (path string, _ error) {
	i := slices.IndexFunc(all, func(m Mutant) bool { return m.Name == name })
	if i < 0 {
		return "", fmt.Errorf("mutant: none is named %q", name)
	}
	sources, err := all[i].apply()
	if err != nil {
		return "", err
	}
	if dir, err = filepath.Abs(filepath.Join(dir, filepath.FromSlash(name))); err != nil {
		return "", err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	replace := make(map[string]string)
	for file, text := range sources {
		replace[file] = filepath.Join(dir, strconv.Itoa(len(replace))+".go.txt")
		if err := os.WriteFile(replace[file], []byte(text), 0o600); err != nil {
			return "", err
		}
	}
	overlay, err := json.Marshal(map[string]map[string]string{"Replace": replace})
	if err != nil {
		return "", err
	}
	path = filepath.Join(dir, "overlay.json")
	return path, os.WriteFile(path, overlay, 0o600)
}

// apply returns the changed files by their absolute paths.
func (m Mutant) apply() (map[string]string, error) {
	root, err := Root()
	if err != nil {
		return nil, err
	}
	sources := make(map[string]string)
	for _, e := range m.Edits {
		file := filepath.Join(root, filepath.FromSlash(e.File))
		if _, ok := sources[file]; !ok {
			text, err := os.ReadFile(file)
			if err != nil {
				return nil, fmt.Errorf("mutant %s: %w", m.Name, err)
			}
			sources[file] = string(text)
		}
		if n := strings.Count(sources[file], e.Old); n != 1 {
			return nil, fmt.Errorf("mutant %s: %s has %d occurrences of %q instead of one; update the mutant in internal/testkit/mutant",
				m.Name, e.File, n, e.Old)
		}
		sources[file] = strings.Replace(sources[file], e.Old, e.New, 1)
	}
	return sources, nil
}
