package upgrades

import (
	"regexp"
	"slices"
	"strings"

	"walrelay/test/integration/fixture"
)

// This file follows advice without understanding it: it sets what is printed as a setting, and runs what is printed as a command.

var (
	// printedStep matches a setting, or a command that the operator is told to run.
	printedStep = regexp.MustCompile(`\b([A-Z]+_[A-Z_]+=[\w-]+)|(?:^|run:? )walrelay ((?:(?:migrate|slot|dead-letter) )?[a-z-]+(?: --[a-z-]+)*)`)
	// printedFlag matches what a command that has refused asks to add.
	printedFlag = regexp.MustCompile(`--yes|--undecided (?:publish|skip)`)
	// assignment matches a line of output that belongs in the settings file.
	assignment = regexp.MustCompile(`(?m)^\s*([A-Z]+_[A-Z_]+=\S+)$`)
)

// valueOf returns the value that a settings file gives to a variable.
func valueOf(file, name string) (value string) {
	for field := range strings.FieldsSeq(file) {
		if v, ok := strings.CutPrefix(field, name+"="); ok {
			value = v
		}
	}
	return value
}

// advice is what doctor reports of failures and pauses, and then of gaps.
type advice []fixture.Finding

// followAdvice begins with the result of a run, and does what doctor says until events flow and no gap remains.
func (s *site) followAdvice(file string, r runResult) {
	s.t.Helper()
	var followed advice
	for len(r.advice) > 0 {
		if len(followed) == 6 {
			s.t.Fatalf("the advice does not lead out: %v", followed)
		}
		followed = append(followed, r.advice[0])
		file = s.apply(file, r.advice[0])
		r = s.run(file)
	}
	s.expectEachOnce()
}

// apply carries out the first alternative of a fix that can be copied, and returns the settings file for the next run.
func (s *site) apply(file string, f fixture.Finding) string {
	s.t.Helper()
	applied := false
	for _, fix := range f.Fix {
		if applied && strings.HasPrefix(fix.Text, "or ") {
			break
		}
		if fix.How == "sql" {
			s.db.Exec(s.t, fix.Text)
			applied = true
			continue
		}

		alternatives := strings.Split(fix.Text, "; or ")
		if i := slices.IndexFunc(alternatives, printedStep.MatchString); i >= 0 {
			file = s.applyText(file, alternatives[i])
			applied = true
		}
	}
	if !applied {
		s.t.Fatalf("with %s, this finding names no step: %v", file, f)
	}
	return file
}

func (s *site) applyText(file, text string) string {
	s.t.Helper()
	for _, step := range printedStep.FindAllStringSubmatch(text, -1) {
		if step[1] != "" {
			file += " " + step[1]
			continue
		}

		code, output := s.runPrinted(file, step[2])
		if code != 0 {
			s.t.Fatalf("with %s, walrelay %s exits with %d. The advice was: %s\n%s", file, step[2], code, text, output)
		}
		for _, line := range assignment.FindAllStringSubmatch(output, -1) {
			file += " " + line[1]
		}
	}
	return file
}

// runPrinted runs a command, and repeats it with each flag that it asks for.
func (s *site) runPrinted(file, command string) (code int, output string) {
	for {
		code, output = s.command(file, strings.Fields(command)...)
		lastLine := output[strings.LastIndex(strings.TrimSpace(output), "\n")+1:]
		flag := printedFlag.FindString(lastLine)
		if code == 0 || flag == "" || strings.Contains(command, flag) {
			return code, output
		}
		command += " " + flag
	}
}
