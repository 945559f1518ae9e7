package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"walrelay/internal/plain"
)

// setting is an element of "walrelay config --json".
type setting struct {
	Name, Group, Default, Meaning string
	Required, Secret              bool
}

// writeTexts generates the environment file, man page and completions from the binary.
func (r release) writeTexts(program, dir string) error {
	text, err := output(".", program, "config", "--json")
	if err != nil {
		return err
	}

	var settings []setting
	if err := json.Unmarshal([]byte(text), &settings); err != nil {
		return fmt.Errorf("read the settings: %w", err)
	}

	manual, err := r.manual(program, settings)
	if err != nil {
		return err
	}

	files := map[string]string{"walrelay.env": environment(settings), "walrelay.1": manual}
	for _, shell := range []string{"bash", "zsh", "fish"} {
		script, err := output(".", program, "completion", shell)
		if err != nil {
			return err
		}
		files["walrelay."+shell] = script + "\n"
	}

	for name, content := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o644); err != nil {
			return err
		}
	}

	return nil
}

// environment returns the sample environment file, which is valid for both systemd and a shell.
// Every setting is commented out and shows its default.
func environment(settings []setting) string {
	var b strings.Builder
	b.WriteString("# walrelay settings, as NAME=value. Quote values that contain spaces or shell metacharacters.\n" +
		"# The service reads this file when it starts: systemctl restart walrelay\n")

	group := ""
	for _, s := range settings {
		if s.Group != group {
			group = s.Group
			fmt.Fprintf(&b, "\n### %s\n", group)
		}

		fmt.Fprintf(&b, "\n# %s\n", s.Meaning)
		if s.Secret {
			fmt.Fprintf(&b, "# Or set %s_FILE to read the value from a file.\n", s.Name)
		}
		if s.Required {
			b.WriteString("# Required.\n")
		}
		fmt.Fprintf(&b, "#%s=%s\n", s.Name, plain.QuoteWord(s.Default))
	}

	return b.String()
}

// manual builds the man page from the --help of each command and the settings.
func (r release) manual(program string, settings []setting) (string, error) {
	var b strings.Builder
	fmt.Fprintf(&b, "%% \"WALRELAY\" \"1\" \"%s\" \"walrelay\" \"\"\n", r.time.Format("January 2006"))
	b.WriteString("# NAME\nwalrelay - publishes a transactional outbox from PostgreSQL to Kafka\n" +
		"# SYNOPSIS\n**walrelay** *command* [*flags*]\n# DESCRIPTION\n")

	if err := help(&b, program); err != nil {
		return "", err
	}

	b.WriteString("# ENVIRONMENT\n")
	for _, s := range settings {
		extra := ""
		switch {
		case s.Required:
			extra = " Required."
		case s.Default != "":
			extra = " Default: " + s.Default
		}
		fmt.Fprintf(&b, "**%s**\n: %s\n\n", markdown.Replace(s.Name), markdown.Replace(s.Meaning+extra))
	}

	b.WriteString("# FILES\n*/etc/walrelay/walrelay.env*\n: The environment of the service that the packages install.\n\n")
	b.WriteString("*/usr/share/doc/walrelay/docs*\n: The manual, to whose pages messages refer. In an archive, it is next to the binary.\n")
	return roff(b.String())
}

// roff converts Markdown to the man page format.
func roff(text string) (string, error) {
	program, err := tool("go-md2man")
	if err != nil {
		return "", err
	}

	var page bytes.Buffer
	cmd := exec.Command(program)
	cmd.Stdin = strings.NewReader(text)
	cmd.Stdout = &page
	err = quiet(cmd)
	return page.String(), err
}

var markdown = strings.NewReplacer(`\`, `\\`, "*", `\*`, "_", `\_`, "<", `\<`, ">", `\>`, "`", "\\`", "[", `\[`, "]", `\]`)

// help appends the help of a command and its subcommands, which it finds by shell completion.
func help(b *strings.Builder, program string, command ...string) error {
	text, err := output(".", program, append(command, "--help")...)
	if err != nil {
		return err
	}
	if len(command) > 0 {
		fmt.Fprintf(b, "## walrelay %s\n", strings.Join(command, " "))
	}

	fmt.Fprintf(b, "```\n%s\n```\n", text)
	names, err := output(".", program, append(append([]string{"__completeNoDesc"}, command...), "")...)
	if err != nil {
		return err
	}

	for name := range strings.Lines(names) {
		name = strings.TrimSpace(name)
		if strings.HasPrefix(name, ":") { // the end of the list
			break
		}
		if name == "help" {
			continue
		}

		if err := help(b, program, append(command[:len(command):len(command)], name)...); err != nil {
			return err
		}
	}

	return nil
}
