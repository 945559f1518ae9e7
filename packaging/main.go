// Packaging builds archives for Linux and macOS, a .deb, an .rpm and their checksums. For a release, it also
// pushes a container image and the Helm chart to a registry.
//
//	make dist
//	make release TAG=v1.2.3 IMAGE=registry.example.com/team/walrelay
//
// Run it from the repository root. Its tools are in a separate module to keep them out of the
// relay's dependencies. The man page, shell completions and sample environment file are generated
// from the binary. The archives and packages are reproducible.
package main

import (
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
)

// options are the flags.
type options struct {
	out, targets string
	tag, image   string // both or neither
	notices      bool
}

func main() {
	var o options
	flag.StringVar(&o.out, "out", "dist", "output directory; its contents are replaced")
	flag.StringVar(&o.targets, "targets", "linux/amd64,linux/arm64,darwin/amd64,darwin/arm64", "comma-separated targets, as os/architecture")
	flag.StringVar(&o.tag, "tag", "", "with -image, the git tag to release")
	flag.StringVar(&o.image, "image", "", "with -tag, push the image to this `repository`, and the chart below it")
	flag.BoolVar(&o.notices, "notices", false, "only add the licences for one target to the output directory, as the Dockerfile does")
	flag.Parse()

	if err := run(o); err != nil {
		fmt.Fprintln(os.Stderr, "packaging:", err)
		os.Exit(1)
	}
}

func run(o options) (err error) {
	if o.notices {
		return notices(o.targets, o.out)
	}

	stage, err := os.MkdirTemp("", "walrelay-packaging")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(stage)) }()

	targets := strings.Split(o.targets, ",")
	if o.tag == "" && o.image == "" {
		return dist(targets, stage, o.out)
	}
	if o.image == "" {
		return errors.New("-tag requires -image")
	}

	return publish(o.tag, o.image, targets, stage, o.out)
}

func dist(targets []string, stage, out string) error {
	r, err := describe()
	if err != nil {
		return err
	}

	if err := r.packAll(targets, stage, out); err != nil {
		return err
	}
	return checksums(out)
}

// publish builds everything before it pushes anything, so that a failed build publishes nothing.
func publish(tag, repository string, targets []string, stage, out string) error {
	r, err := describeTag(tag)
	if err != nil {
		return err
	}

	if err := r.packAll(targets, stage, out); err != nil {
		return err
	}

	p := newPublication(r, repository, stage)
	for _, target := range targets {
		if !strings.HasPrefix(target, "linux/") {
			continue
		}
		if err := p.addImage(target, staged(stage, target)); err != nil {
			return fmt.Errorf("%s: %w", target, err)
		}
	}

	if err := errors.Join(p.packChart(out), p.writeNotes(out)); err != nil {
		return err
	}
	if err := checksums(out); err != nil {
		return err
	}

	return p.push(out)
}

// staged returns the directory from which a target's archive, packages and image are built.
func staged(stage, target string) string {
	return filepath.Join(stage, strings.ReplaceAll(target, "/", "_"))
}

// packAll replaces the contents of out with the archives and packages of all targets.
func (r release) packAll(targets []string, stage, out string) error {
	if err := os.CopyFS(filepath.Join(stage, "scripts"), os.DirFS("packaging/scripts")); err != nil {
		return err
	}

	native := runtime.GOOS + "/" + runtime.GOARCH
	program := filepath.Join(stage, "native")
	if err := r.build(native, program); err != nil {
		return err
	}
	if err := errors.Join(os.RemoveAll(out), os.MkdirAll(out, 0o755)); err != nil {
		return err
	}

	for _, target := range targets {
		dir := staged(stage, target)
		if err := r.gather(target, native, program, dir); err != nil {
			return fmt.Errorf("%s: %w", target, err)
		}
		if err := r.pack(target, dir, out); err != nil {
			return fmt.Errorf("%s: %w", target, err)
		}
	}

	return removeTildes(out)
}

// gather stages all installed files in dir.
func (r release) gather(target, native, program, dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}

	binary := filepath.Join(dir, "walrelay")
	if target == native {
		if err := copyFile(program, binary); err != nil {
			return err
		}
	} else if err := r.build(target, binary); err != nil {
		return err
	}

	if err := r.writeTexts(program, dir); err != nil {
		return err
	}
	if err := notices(target, dir); err != nil {
		return err
	}
	if err := copyManual(dir); err != nil {
		return err
	}

	if system, _, _ := strings.Cut(target, "/"); system == "linux" {
		if err := copyFile("packaging/walrelay.service", filepath.Join(dir, "walrelay.service")); err != nil {
			return err
		}
	}

	return r.normalise(dir)
}

// normalise sets the permissions and modification times in dir, so that they do not depend on
// the umask or the clock.
func (r release) normalise(dir string) error {
	return filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		mode := fs.FileMode(0o644)
		if entry.IsDir() || path == filepath.Join(dir, "walrelay") {
			mode = 0o755
		}
		return errors.Join(os.Chmod(path, mode), os.Chtimes(path, r.time, r.time))
	})
}

// pack builds the archive and, for Linux, the packages.
func (r release) pack(target, dir, out string) error {
	system, arch, _ := strings.Cut(target, "/")
	if system == "linux" {
		for _, format := range []string{"deb", "rpm"} {
			if err := r.nfpm(format, arch, dir, out); err != nil {
				return err
			}
		}
	}

	name := fmt.Sprintf("walrelay_%s_%s_%s", r.number(), system, arch)
	return r.archive(dir, name, filepath.Join(out, name+".tar.gz"))
}
