package demo

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"strings"
	"time"
)

// terminalLine is the length, with its newline, to which Linux silently truncates a line of terminal input (termios(3)).
const terminalLine = 4096

// promptPause is how long the input must be silent before a prompt is shown. The lines of a paste arrive faster,
// so they get no prompts, and an empty one among them discards nothing.
const promptPause = 50 * time.Millisecond

// readLines sends the lines of input with their newlines, and closes the channel after the last one.
func readLines(ctx context.Context, input io.Reader, lines chan<- string) {
	defer close(lines)

	reader := bufio.NewReader(input)
	for {
		line, err := reader.ReadString('\n')
		if line != "" {
			select {
			case lines <- line:
			case <-ctx.Done():
				return
			}
		}
		if err != nil {
			return
		}
	}
}

// readScripts calls execute for each group of lines that ends with a complete statement, and then for what remains.
// On a terminal it prompts, and an empty line in answer to a continuation prompt discards the group.
func readScripts(ctx context.Context, lines <-chan string, terminal bool, v *view, execute func(sql string)) {
	defer v.endPrompt()

	sql := ""
	prompt := "" // empty unless one is displayed
	for {
		var silence <-chan time.Time
		if terminal && prompt == "" {
			silence = time.After(promptPause)
		}

		select {
		case <-ctx.Done():
			return
		case <-silence:
			prompt = promptAfter(sql)
			v.showPrompt(prompt)
		case line, more := <-lines:
			if !more {
				v.abandonPrompt()
				if sql != "" {
					execute(sql)
				}
				return
			}

			v.endPrompt()
			continued := prompt != "" && prompt != firstPrompt
			sql += line
			prompt = ""

			switch {
			case continued && strings.TrimSpace(line) == "":
				v.failure("Not executed: the statement was unfinished, and is discarded.")
			case terminal && len(line) >= terminalLine: // it could write another event than the user meant
				v.failure(fmt.Sprintf("Not executed: the terminal truncates a line at %d bytes. Use shorter lines, or connect to DATABASE_URL.", terminalLine))
			case strings.HasPrefix(strings.TrimSpace(sql), `\`):
				v.failure("Not executed: the commands of psql do not work here. Run psql with DATABASE_URL instead.")
			case strings.Contains(line, ";") && complete(sql):
				execute(sql)
			default:
				continue
			}

			sql = ""
		}
	}
}

const firstPrompt = database + "=> "

// promptAfter returns the prompt that follows the unexecuted sql. As in psql, it shows what is still open.
func promptAfter(sql string) string {
	switch last, open := scan(sql); {
	case open != "":
		return database + open + "> "
	case last != "":
		return database + "-> "
	}
	return firstPrompt
}

// showPrompt displays a prompt, which is repeated after each record until endPrompt.
func (v *view) showPrompt(prompt string) {
	v.mu.Lock()
	defer v.mu.Unlock()

	v.mu.prompt = prompt
	if !v.colour {
		fmt.Fprint(v.out, prompt)
		return
	}

	// The terminal may already have echoed the last line of a paste, so insert the prompt before it: save the cursor,
	// make room at the start of the line, write, and restore the cursor, moved by the prompt's width.
	fmt.Fprintf(v.out, "\x1b7\r\x1b[%[1]d@%[2]s\x1b8\x1b[%[1]dC", len(prompt), prompt)
}

func (v *view) endPrompt() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.mu.prompt = ""
}

// abandonPrompt ends the line of a displayed prompt, because the terminal echoes no newline for Ctrl-D.
func (v *view) abandonPrompt() {
	v.mu.Lock()
	defer v.mu.Unlock()

	if v.mu.prompt != "" {
		fmt.Fprintln(v.out)
	}
	v.mu.prompt = ""
}
