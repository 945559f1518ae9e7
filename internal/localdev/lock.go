package localdev

import (
	"context"
	"fmt"
	"time"

	"github.com/gofrs/flock"
)

// LockFile creates the file at path and locks it exclusively until unlock is called or the process
// exits. It polls, because a blocking flock cannot be canceled.
func LockFile(ctx context.Context, path string) (unlock func(), err error) {
	lock := flock.New(path, flock.SetPermissions(0o644))
	if _, err := lock.TryLockContext(ctx, 100*time.Millisecond); err != nil {
		return nil, fmt.Errorf("wait for the lock on %s: %w", path, err)
	}
	return func() { lock.Close() }, nil
}
