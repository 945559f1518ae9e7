package main

import (
	"archive/tar"
	"compress/gzip"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"testing/fstest"
)

// nfpm builds a package from nfpm.yaml, whose paths are relative to dir.
func (r release) nfpm(format, arch, dir, out string) error {
	program, err := tool("nfpm")
	if err != nil {
		return err
	}

	config, err := filepath.Abs("packaging/nfpm.yaml")
	if err != nil {
		return err
	}

	out, err = filepath.Abs(out)
	if err != nil {
		return err
	}

	cmd := exec.Command(program, "package", "--config", config, "--packager", format, "--target", out)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "VERSION="+r.version, "ARCH="+arch, "SOURCE_DATE_EPOCH="+strconv.FormatInt(r.time.Unix(), 10))
	return quiet(cmd)
}

// removeTildes renames the packages of a prerelease, whose version has a tilde. GitHub would replace it with a
// dot in the name of the download, which would then not match its line in checksums.txt.
func removeTildes(out string) error {
	entries, err := os.ReadDir(out)
	if err != nil {
		return err
	}

	for _, entry := range entries {
		if err := os.Rename(filepath.Join(out, entry.Name()), filepath.Join(out, strings.ReplaceAll(entry.Name(), "~", "."))); err != nil {
			return err
		}
	}
	return nil
}

// archive packs dir as a directory called name. An in-memory file system strips the local owners
// and timestamps.
func (r release) archive(dir, name, to string) (err error) {
	files := fstest.MapFS{name: {Mode: fs.ModeDir | 0o755, ModTime: r.time}}
	from := os.DirFS(dir)
	err = fs.WalkDir(from, ".", func(p string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if p == "." {
			return nil
		}

		info, err := entry.Info()
		if err != nil {
			return err
		}

		file := &fstest.MapFile{Mode: info.Mode(), ModTime: r.time}
		files[path.Join(name, p)] = file
		if !entry.IsDir() {
			file.Data, err = fs.ReadFile(from, p)
		}
		return err
	})
	if err != nil {
		return err
	}

	f, err := os.Create(to)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()

	zipped := gzip.NewWriter(f)
	packed := tar.NewWriter(zipped)
	return errors.Join(packed.AddFS(files), packed.Close(), zipped.Close())
}

// checksums writes a file for "sha256sum --check" and lists the artifacts.
func checksums(out string) error {
	entries, err := os.ReadDir(out)
	if err != nil {
		return err
	}

	var sums strings.Builder
	for _, entry := range entries {
		content, err := os.ReadFile(filepath.Join(out, entry.Name()))
		if err != nil {
			return err
		}
		fmt.Fprintf(&sums, "%x  %s\n", sha256.Sum256(content), entry.Name())
		fmt.Printf("%5.1f MB  %s\n", float64(len(content))/1e6, entry.Name())
	}

	return os.WriteFile(filepath.Join(out, "checksums.txt"), []byte(sums.String()), 0o644)
}
