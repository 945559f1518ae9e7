// Package jars downloads and caches the Java programs that tests and benchmarks use. It requires a
// JDK and mvn. Cached programs work offline.
package jars

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"text/template"
	"time"

	"walrelay/internal/localdev"
)

const (
	oldestJava = 17
	fetchLimit = 10 * time.Minute // about 40 MB in 45 to 70 files
)

// ErrUnavailable means that a prerequisite of the program is missing.
var ErrUnavailable = errors.New("cannot run here")

// Program describes a program to download.
type Program struct {
	Name    string                                // display name, with version
	Folder  string                                // cache subdirectory, with version
	Parts   []string                              // group:artifact:version; dependencies are included
	Prepare func(context.Context, *Install) error // optional; runs once after the download
}

// Install is a program in the cache folder, with a Java that can run it.
type Install struct {
	Java   string
	Folder string // also holds the output of Prepare
}

// ClassPath names every jar of the program.
func (in *Install) ClassPath() string { return filepath.Join(in.jars(), "*") }

func (in *Install) jars() string { return filepath.Join(in.Folder, "jars") }

// complete reports whether the program is cached. The directory is renamed into place atomically.
func (in *Install) complete() bool {
	_, err := os.Stat(in.jars())
	return err == nil
}

// Find returns the cached program, downloading it first if needed and fetch is set. It returns
// ErrUnavailable if Java 17, mvn or the artifacts are missing.
func Find(ctx context.Context, cfg localdev.Config, p Program, fetch bool, progress func(string)) (*Install, error) {
	java, err := findJava(ctx)
	if err != nil {
		return nil, fmt.Errorf("%s %w: %w", p.Name, ErrUnavailable, err)
	}

	cache, err := localdev.CacheFolder(cfg)
	if err != nil {
		return nil, err
	}

	in := &Install{Java: java, Folder: filepath.Join(cache, p.Folder)}
	if in.complete() {
		return in, nil
	}
	if !fetch {
		return nil, fmt.Errorf("%s %w: its jars are not fetched yet: make test fetches them", p.Name, ErrUnavailable)
	}

	unlock, err := localdev.LockFile(ctx, filepath.Join(cache, ".lock-"+p.Folder))
	if err != nil {
		return nil, err
	}
	defer unlock()
	if in.complete() {
		return in, nil // another process downloaded it while this one waited for the lock
	}

	ctx, cancel := context.WithTimeout(ctx, fetchLimit)
	defer cancel()
	if err := in.fetch(ctx, cache, p, progress); err != nil {
		return nil, err
	}
	return in, nil
}

func (in *Install) fetch(ctx context.Context, cache string, p Program, progress func(string)) error {
	mvn, err := exec.LookPath("mvn")
	if err != nil {
		return fmt.Errorf("%s %w: no mvn in PATH (install Maven)", p.Name, ErrUnavailable)
	}

	work, err := os.MkdirTemp(cache, "fetching-")
	if err != nil {
		return fmt.Errorf("make a folder: %w", err)
	}
	defer os.RemoveAll(work)

	project := filepath.Join(work, "pom.xml")
	if err := writeProject(project, p.Parts); err != nil {
		return err
	}
	if progress != nil {
		progress("fetching " + p.Name + " (about 40 MB, only once)")
	}

	made := &Install{Java: in.Java, Folder: work}
	cmd := exec.CommandContext(ctx, mvn, "-q", "-B", "-f", project, "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies",
		"-DincludeScope=runtime", "-DoutputDirectory="+made.jars())
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s %w: mvn: %w\n%s", p.Name, ErrUnavailable, err, out)
	}
	if p.Prepare != nil {
		if err := p.Prepare(ctx, made); err != nil {
			return err
		}
	}
	if err := os.RemoveAll(in.Folder); err != nil {
		return fmt.Errorf("remove a broken copy: %w", err)
	}
	if err := os.Rename(work, in.Folder); err != nil {
		return fmt.Errorf("move into place: %w", err)
	}
	return os.Chmod(in.Folder, 0o755)
}

var pom = template.Must(template.New("pom.xml").Parse(`<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>walrelay</groupId>
  <artifactId>program</artifactId>
  <version>1</version>
  <dependencies>{{range .}}
    <dependency><groupId>{{index . 0}}</groupId><artifactId>{{index . 1}}</artifactId><version>{{index . 2}}</version></dependency>{{end}}
  </dependencies>
</project>
`))

func writeProject(path string, parts []string) error {
	// Kafka includes no slf4j backend, so without this the logs would be empty.
	var all [][]string
	for _, part := range append([]string{"org.slf4j:slf4j-simple:1.7.36"}, parts...) {
		all = append(all, strings.Split(part, ":"))
	}
	f, err := os.Create(path)
	if err != nil {
		return fmt.Errorf("write pom.xml: %w", err)
	}
	return errors.Join(pom.Execute(f, all), f.Close())
}

var javaVersion = regexp.MustCompile(`version "(\d+)`)

func findJava(ctx context.Context) (string, error) {
	java := filepath.Join(os.Getenv("JAVA_HOME"), "bin", "java")
	if os.Getenv("JAVA_HOME") == "" {
		found, err := exec.LookPath("java")
		if err != nil {
			return "", fmt.Errorf("no java in PATH (install a JDK, %d or later, and Maven)", oldestJava)
		}
		java = found
	}

	out, err := exec.CommandContext(ctx, java, "-version").CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("ask %s for its version: %w", java, err)
	}

	m := javaVersion.FindSubmatch(out)
	if m == nil {
		return "", fmt.Errorf("%s -version says %q", java, out)
	}
	if major, _ := strconv.Atoi(string(m[1])); major < oldestJava { // the pattern matches only digits
		return "", fmt.Errorf("%s is Java %d, and %d or later is needed", java, major, oldestJava)
	}
	return java, nil
}
