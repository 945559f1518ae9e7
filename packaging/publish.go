package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
)

const (
	chartSource = "deploy/helm/walrelay"

	// certificates is where Debian and Ubuntu keep their CA bundle, and where the Dockerfile expects it.
	certificates = "etc/ssl/certs/ca-certificates.crt"
)

// publication is the image and the Helm chart of a release. Buildah and Helm must be logged in to the registry.
type publication struct {
	release
	repository string // of the image, such as registry.example.com/team/walrelay
	stage      string // temporary directory
}

func newPublication(r release, repository, stage string) publication {
	// The name of a git repository can have capitals, but that of an image cannot.
	return publication{release: r, repository: strings.ToLower(repository), stage: stage}
}

func (p publication) image() string { return p.repository + ":" + p.number() }

// charts is the parent of the chart's repository, because helm push appends the chart's name.
func (p publication) charts() string { return "oci://" + p.repository + "/charts" }

// manifest names the list of the platforms' images in Buildah's storage. It is unique, so that it has no images
// of an earlier run.
func (p publication) manifest() string { return "localhost/" + filepath.Base(p.stage) }

// addImage builds the image of one target. A directory with the files staged in from replaces the Dockerfile's build
// stage, so the image has the same binary and licences as the archive, and no base image or emulator is needed.
func (p publication) addImage(target, from string) error {
	build, err := os.MkdirTemp(p.stage, "image")
	if err != nil {
		return err
	}

	if err := os.MkdirAll(filepath.Join(build, filepath.Dir(certificates)), 0o755); err != nil {
		return err
	}
	if err := copyFile("/"+certificates, filepath.Join(build, certificates)); err != nil {
		return fmt.Errorf("copy the CA certificates for the image: %w", err)
	}
	if err := os.CopyFS(filepath.Join(build, "notices/licences"), os.DirFS(filepath.Join(from, "licences"))); err != nil {
		return err
	}
	if err := copyFile(filepath.Join(from, "LICENSE"), filepath.Join(build, "notices/LICENSE")); err != nil {
		return err
	}
	if err := errors.Join(copyFile(filepath.Join(from, "walrelay"), filepath.Join(build, "walrelay")), p.normalise(build)); err != nil {
		return err
	}

	dockerfile, err := filepath.Abs("Dockerfile")
	if err != nil {
		return err
	}

	// The OCI format would drop the health check.
	return quiet(exec.Command("buildah", "build", "--format", "docker", "--pull-never", "--platform", target, "--manifest", p.manifest(),
		"--timestamp", strconv.FormatInt(p.time.Unix(), 10), "--build-context", "build="+build, "--file", dockerfile, build))
}

// packChart writes the chart to out, with the release's image as its default.
func (p publication) packChart(out string) error {
	chart := filepath.Join(p.stage, "chart")
	if err := quiet(exec.Command("cp", "-RL", chartSource, chart)); err != nil { // os.CopyFS would keep rules.yaml a symbolic link
		return err
	}

	path := filepath.Join(chart, "values.yaml")
	values, err := os.ReadFile(path)
	if err != nil {
		return err
	}

	// Replacing the line keeps the comments, which document the values.
	before, after, found := strings.Cut(string(values), "\nimage: \"\"\n")
	if !found {
		return fmt.Errorf(`%s/values.yaml has no line image: ""`, chartSource)
	}

	if err := os.WriteFile(path, fmt.Appendf(nil, "%s\nimage: %q\n%s", before, p.image(), after), 0o644); err != nil {
		return err
	}

	return quiet(exec.Command("helm", "package", chart, "--version", p.number(), "--app-version", p.number(), "--destination", out))
}

// writeNotes writes the text of the release's page, which is where users find the names in the registry.
func (p publication) writeNotes(out string) error {
	notes := fmt.Sprintf("- Image: `%s`\n- Helm chart: `%s/walrelay --version %s`\n\n"+
		"See `docs/deploy/install.md` to install this release, and `CHANGELOG.md` and `UPGRADING.md` before you upgrade.\n", p.image(), p.charts(), p.number())
	return os.WriteFile(filepath.Join(out, "release-notes.md"), []byte(notes), 0o644)
}

// push uploads the image first, so that no published chart refers to a missing image.
func (p publication) push(out string) error {
	if err := quiet(exec.Command("buildah", "manifest", "push", "--all", "--rm", "--format", "v2s2", p.manifest(), "docker://"+p.image())); err != nil {
		return err
	}
	fmt.Println("pushed", p.image())

	if err := quiet(exec.Command("helm", "push", filepath.Join(out, "walrelay-"+p.number()+".tgz"), p.charts())); err != nil {
		return err
	}

	fmt.Println("pushed", p.charts()+"/walrelay:"+p.number())
	return nil
}
