package localdev

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/gofrs/flock"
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
	owner *flock.Flock
}

// NewFolder creates the private directory walrelay-<kind>-<random> in parent, or in os.TempDir if
// parent is empty. It also removes directories of that kind whose process has died.
func NewFolder(parent, kind string) (*Folder, error) {
	parent = cmp.Or(parent, os.TempDir())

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
	f.owner = flock.New(name + ".new")
	if err := f.owner.Lock(); err != nil {
		return err
	}
	return os.Rename(name+".new", name)
}

// Keep preserves the directory permanently.
func (f *Folder) Keep() error {
	return errors.Join(os.RemoveAll(filepath.Join(f.Path, ownerFile)), f.owner.Unlock())
}

// Remove deletes the directory. It is idempotent.
func (f *Folder) Remove() error { return errors.Join(removeAll(f.Path), f.owner.Unlock()) }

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
		owner := flock.New(name, flock.SetFlag(os.O_RDWR)) // without O_CREATE, because Keep may just have removed it
		if dead, err := owner.TryLock(); dead && err == nil {
			os.RemoveAll(filepath.Dir(name))
		}
		owner.Close()
	}
}
