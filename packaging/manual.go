package main

import (
	"os"
	"path/filepath"
)

// copyManual copies the manual to dir. Its pages keep the paths that the relay's messages give.
func copyManual(dir string) error {
	for _, page := range []string{"CHANGELOG.md", "README.md", "SECURITY.md", "UPGRADING.md"} {
		if err := copyFile(page, filepath.Join(dir, page)); err != nil {
			return err
		}
	}
	return os.CopyFS(filepath.Join(dir, "docs"), os.DirFS("docs"))
}
