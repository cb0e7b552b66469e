package main

import (
	"io"
	"io/fs"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	shellBlock = regexp.MustCompile("(?s)```(?:sh|bash|shell|console)\n(.*?)```")
	// shellToken matches a comment, a redirection, a separator or a word.
	shellToken = regexp.MustCompile(`#.*|\d?[<>]+ *\S+|[|;&\n]|(?:"[^"\n]*"|'[^'\n]*'|[^\s|;&])+`)
)

// documentedCommands returns the arguments of each ktxn command in a page's shell blocks, including the
// commands that ktxn suggests in its output.
func documentedCommands(markdown string) (commands [][]string) {
	for _, block := range shellBlock.FindAllStringSubmatch(markdown, -1) {
		var words []string
		for _, token := range shellToken.FindAllString(strings.ReplaceAll(block[1], "\\\n", " "), -1) {
			switch {
			case len(token) == 1 && strings.ContainsAny(token, "|;&\n"):
				if len(words) > 0 && words[0] == "ktxn" {
					commands = append(commands, words[1:])
				}
				words = nil
			case strings.IndexAny(strings.TrimLeft(token, "012"), "#<>") == 0:
			case len(words) == 0 && (token == "$" || strings.Contains(token, "=")): // a prompt or a variable
			default:
				words = append(words, strings.Trim(token, `"'`))
			}
		}
	}
	return commands
}

// parseOnly checks the subcommand, flags and arguments, and runs nothing.
func parseOnly(args []string) error {
	root := (&app{stdout: io.Discard, stderr: io.Discard}).rootCommand()
	root.InitDefaultHelpCmd()
	root.InitDefaultVersionFlag()
	cmd, rest, err := root.Find(args)
	if err != nil {
		return err
	}
	cmd.InitDefaultHelpFlag()
	if err := cmd.ParseFlags(rest); err != nil || cmd.Flags().Changed("help") {
		return err
	}
	return cmd.ValidateArgs(cmd.Flags().Args())
}

func TestDocumentedCommandsParse(t *testing.T) {
	repo, pages := os.DirFS("../.."), []string{"README.md"}
	require.NoError(t, fs.WalkDir(repo, "docs", func(name string, _ fs.DirEntry, err error) error {
		if path.Ext(name) == ".md" {
			pages = append(pages, name)
		}
		return err
	}))
	found := 0
	for _, name := range pages {
		text, err := fs.ReadFile(repo, name)
		require.NoError(t, err)
		for _, args := range documentedCommands(string(text)) {
			found++
			assert.NoError(t, parseOnly(args), "%s: ktxn %s", name, strings.Join(args, " "))
		}
	}
	require.Greater(t, found, 20, "the search finds the commands")
}

func TestDocumentedCommandMistakesAreFound(t *testing.T) {
	for line, mistake := range map[string]string{
		"$ ktxn hangng":                       "hangng",
		"A=b ktxn dlq resend bad-orders":      "resend",
		"cat rows | ktxn commit --force":      "--force",
		"ktxn check \\\n  --topics orders":    "--topics",
		"ktxn describe > out.txt # needs one": "received 0",
	} {
		commands := documentedCommands("```sh\n" + line + "\n```")
		require.Len(t, commands, 1, line)
		require.ErrorContains(t, parseOnly(commands[0]), mistake, line)
	}
}
