package child

import (
	"fmt"
	"os"
	"os/user"
	"strconv"
)

// Account is the user that a child runs as. A nil *Account is the user of this process.
type Account struct{ uid, gid uint32 }

// Unprivileged returns the account for servers that refuse to run as root: nobody (65534 if there
// is no such user) if this process is root, and nil otherwise.
func Unprivileged() (*Account, error) {
	if os.Geteuid() != 0 {
		return nil, nil
	}

	nobody, err := user.Lookup("nobody")
	if err != nil {
		return &Account{65534, 65534}, nil
	}

	// macOS reports nobody as -2, so parse the ids as signed.
	uid, err := strconv.ParseInt(nobody.Uid, 10, 64)
	if err != nil {
		return nil, fmt.Errorf("read the uid of user nobody: %w", err)
	}

	gid, err := strconv.ParseInt(nobody.Gid, 10, 64)
	if err != nil {
		return nil, fmt.Errorf("read the gid of user nobody: %w", err)
	}

	return &Account{uint32(uid), uint32(gid)}, nil
}

// Own makes the account the owner of path. It does nothing for a nil account.
func (a *Account) Own(path string) error {
	if a == nil {
		return nil
	}

	if err := os.Chown(path, int(a.uid), int(a.gid)); err != nil {
		return fmt.Errorf("chown %s to uid %d: %w", path, a.uid, err)
	}
	return nil
}
