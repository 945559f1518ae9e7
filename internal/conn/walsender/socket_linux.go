package walsender

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// socket is a connection that wakes Go's network poller only while a Read is blocked. With a normal
// net.Conn, every incoming message wakes the poller's thread even if no goroutine is reading, and
// that wake-up is most of the walsender's cost of sending.
//
// One goroutine reads and writes. Any goroutine may call Close or SetReadDeadline to interrupt it.
type socket struct {
	net.Conn // the original, closed connection; used only for its addresses
	fd       int
	epoll    int      // private epoll instance, armed for one event at a time by await
	ready    *os.File // the epoll descriptor as a file, registered with Go's poller
	event    syscall.RawConn
	pause    func()       // sleeps between the reads of gather
	pauses   int          // maximum number of pauses per gather
	deadline atomic.Int64 // read deadline in Unix nanoseconds; 0 for none
	closed   atomic.Bool
	fdMu     sync.RWMutex // read-locked during system calls, so that Close cannot close fd under them
}

// detach converts a plain TCP or Unix connection to a socket. It returns other connections, such as
// TLS, unchanged.
func detach(conn net.Conn) (net.Conn, error) {
	c, ok := conn.(syscall.Conn)
	if !ok {
		return conn, nil
	}
	raw, err := c.SyscallConn()
	if err != nil {
		return nil, fmt.Errorf("detach the socket from the network poller: %w", err)
	}
	s := &socket{Conn: conn, fd: -1, pause: func() { time.Sleep(gatherPause) }, pauses: gatherPauses}
	if _, ok := conn.(*net.UnixConn); ok {
		s.pauses = unixPauses
		s.pause = func() { // Go's timers have only millisecond resolution
			t := unix.NsecToTimespec(unixPause.Nanoseconds())
			_ = unix.Nanosleep(&t, nil)
		}
	}
	cerr := raw.Control(func(fd uintptr) { s.fd, err = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0) })
	if err := errors.Join(cerr, err); err != nil {
		return nil, fmt.Errorf("detach the socket from the network poller: %w", err)
	}
	if err := s.watch(); err != nil {
		unix.Close(s.fd)
		return nil, fmt.Errorf("detach the socket from the network poller: %w", err)
	}
	return s, conn.Close()
}

// watch registers the private epoll instance with Go's poller in place of the socket.
func (s *socket) watch() (err error) {
	s.epoll, err = unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return os.NewSyscallError("epoll_create1", err)
	}
	err = errors.Join(unix.SetNonblock(s.epoll, true), unix.EpollCtl(s.epoll, unix.EPOLL_CTL_ADD, s.fd, &unix.EpollEvent{Events: unix.EPOLLONESHOT}))
	s.ready = os.NewFile(uintptr(s.epoll), "walsender")
	if err == nil {
		s.event, err = s.ready.SyscallConn()
	}
	if err == nil {
		err = s.ready.SetReadDeadline(time.Time{}) // fails if the poller rejected the file
	}
	if err != nil {
		s.ready.Close()
	}
	return err
}

func (s *socket) Read(p []byte) (int, error) {
	s.fdMu.RLock()
	defer s.fdMu.RUnlock()
	for {
		if s.closed.Load() {
			return 0, net.ErrClosed
		}
		deadline, now := s.deadline.Load(), time.Now().UnixNano()
		if deadline != 0 && deadline <= now {
			return 0, os.ErrDeadlineExceeded
		}
		switch n, err := unix.Read(s.fd, p); {
		case n > 0:
			return n, nil
		case err == nil && len(p) > 0:
			return 0, io.EOF
		case err == unix.EINTR:
		case err == unix.EAGAIN:
			if err := s.await(); err != nil {
				return 0, err
			}
		default:
			return 0, os.NewSyscallError("read", err)
		}
	}
}

// await blocks until the socket is readable or the read deadline passes.
func (s *socket) await() error {
	once := unix.EpollEvent{Events: unix.EPOLLIN | unix.EPOLLRDHUP | unix.EPOLLONESHOT}
	if err := unix.EpollCtl(s.epoll, unix.EPOLL_CTL_MOD, s.fd, &once); err != nil {
		return os.NewSyscallError("epoll_ctl", err)
	}
	return s.event.Read(func(uintptr) (readable bool) {
		n, err := unix.EpollWait(s.epoll, []unix.EpollEvent{once}, 0)
		return n > 0 || err != nil && err != unix.EINTR
	})
}

func (s *socket) Write(p []byte) (int, error) {
	s.fdMu.RLock()
	defer s.fdMu.RUnlock()
	deadline := time.Now().Add(WriteTimeout).UnixNano()
	written := 0
	for written < len(p) {
		if s.closed.Load() {
			return written, net.ErrClosed
		}
		n, err := unix.SendmsgN(s.fd, p[written:], nil, nil, unix.MSG_NOSIGNAL)
		switch {
		case err == nil:
			written += n
		case err == unix.EINTR:
		case err == unix.EAGAIN:
			now := time.Now().UnixNano()
			if deadline <= now {
				return written, os.ErrDeadlineExceeded
			}
			limit := unix.NsecToTimespec(deadline - now)
			if _, err := unix.Ppoll([]unix.PollFd{{Fd: int32(s.fd), Events: unix.POLLOUT}}, &limit, nil); err != nil && err != unix.EINTR {
				return written, os.NewSyscallError("ppoll", err)
			}
		default:
			return written, os.NewSyscallError("write", err)
		}
	}
	return written, nil
}

func (s *socket) SetReadDeadline(t time.Time) error {
	var n int64
	if !t.IsZero() {
		n = t.UnixNano()
	}
	s.deadline.Store(n)
	if err := s.ready.SetReadDeadline(t); err != nil {
		return net.ErrClosed
	}
	return nil
}

// SetWriteDeadline does nothing, because Write always applies WriteTimeout.
func (s *socket) SetWriteDeadline(time.Time) error { return nil }

func (s *socket) Close() error {
	if s.closed.Swap(true) {
		return net.ErrClosed
	}
	_ = unix.Shutdown(s.fd, unix.SHUT_RDWR) // unblocks Read and Write, which then release fdMu
	s.fdMu.Lock()
	defer s.fdMu.Unlock()
	return errors.Join(s.ready.Close(), os.NewSyscallError("close", unix.Close(s.fd)))
}

// Ended reports whether the server has closed or reset the connection, even if data is unread.
func (s *socket) Ended() bool {
	s.fdMu.RLock()
	defer s.fdMu.RUnlock()
	if s.closed.Load() {
		return true
	}
	fds := [1]unix.PollFd{{Fd: int32(s.fd), Events: unix.POLLRDHUP}}
	n, err := unix.Poll(fds[:], 0)
	return err == nil && n > 0
}

// gather alternately pauses and reads until p is half full, no more data arrives or s.pauses is
// reached. It returns the number of bytes read.
func (s *socket) gather(p []byte) int {
	s.fdMu.RLock()
	defer s.fdMu.RUnlock()
	got := 0
	for range s.pauses {
		if s.closed.Load() {
			break
		}
		s.pause()
		n, err := unix.Read(s.fd, p[got:])
		if n <= 0 || err != nil {
			break // the next Read reports any error
		}
		got += n
		if got >= len(p)/2 {
			break
		}
	}
	return got
}
