package localdev

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

const (
	ownerFile = "owner" // locked by the owning process

	// Removal is retried because the children of a killed process may still be writing.
	removeTries = 40
	removePause = 50 * time.Millisecond
)

// Folder is a temporary directory. If its process is killed, the next NewFolder of the same kind
// removes it. Liveness is tested with a file lock, because a pid may belong to another container.
type Folder struct {
	Path  string
	owner *os.File
}

// NewFolder creates the private directory walrelay-<kind>-<random> in parent, or in os.TempDir if
// parent is empty. It also removes directories of that kind whose process has died.
func NewFolder(parent, kind string) (*Folder, error) {
	if parent == "" {
		parent = os.TempDir()
	}

	removeOrphans(parent, kind)
	path, err := os.MkdirTemp(parent, "walrelay-"+kind+"-")
	if err != nil {
		return nil, fmt.Errorf("create a directory: %w", err)
	}

	f := &Folder{Path: path}
	if err := f.claim(); err != nil {
		return nil, errors.Join(fmt.Errorf("claim %s: %w", path, err), os.RemoveAll(path))
	}

	return f, nil
}

// claim locks the owner file before giving it its final name, so an unlocked owner file always
// means that the process has died.
func (f *Folder) claim() error {
	name := filepath.Join(f.Path, ownerFile)
	file, err := os.OpenFile(name+".new", os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}

	if _, err := tryLock(file); err != nil {
		return errors.Join(err, file.Close())
	}

	f.owner = file
	return os.Rename(name+".new", name)
}

// Keep preserves the directory permanently.
func (f *Folder) Keep() error {
	return errors.Join(os.RemoveAll(filepath.Join(f.Path, ownerFile)), f.release())
}

// Remove deletes the directory. It is idempotent.
func (f *Folder) Remove() error { return errors.Join(removeAll(f.Path), f.release()) }

func (f *Folder) release() error {
	if f.owner == nil {
		return nil
	}
	owner := f.owner
	f.owner = nil
	return owner.Close()
}

func removeAll(path string) (err error) {
	for range removeTries {
		err = os.RemoveAll(path)
		if err == nil {
			return nil
		}
		time.Sleep(removePause)
	}
	return fmt.Errorf("remove %s: %w", path, err)
}

// removeOrphans deletes the directories of dead processes, ignoring those that it cannot access.
func removeOrphans(parent, kind string) {
	owners, err := filepath.Glob(filepath.Join(parent, "walrelay-"+kind+"-*", ownerFile))
	if err != nil {
		return
	}

	for _, name := range owners {
		file, err := os.OpenFile(name, os.O_RDWR, 0)
		if err != nil {
			continue
		}
		if dead, err := tryLock(file); dead && err == nil {
			os.RemoveAll(filepath.Dir(name))
		}
		file.Close()
	}
}
