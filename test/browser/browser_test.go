// Package browser tests the status page in headless Chromium.
package browser

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	nethttp "net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/config"
	"walrelay/runner/http"
	"walrelay/runner/status"
	"walrelay/test/harness"
)

// tab shows the page of the relay's HTTP server, through a gateway.
type tab struct {
	t       *testing.T
	ctx     context.Context
	gateway *httptest.Server
	report  atomic.Pointer[status.Report]
	fault   atomic.Pointer[answer] // what the gateway answers in place of the relay, or nil
}

type answer struct {
	code int
	body string
}

// open loads the page in a window of the given width, and waits until it shows the report.
func open(t *testing.T, width int64, report status.Report) *tab {
	t.Helper()
	b := &tab{t: t, ctx: startBrowser(t)}
	b.report.Store(&report)

	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: b.serve()})
	b.gateway = httptest.NewServer(nethttp.HandlerFunc(func(w nethttp.ResponseWriter, r *nethttp.Request) {
		fault := b.fault.Load()
		if fault == nil {
			proxy.ServeHTTP(w, r)
			return
		}

		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(fault.code)
		_, _ = io.WriteString(w, fault.body)
	}))
	t.Cleanup(b.gateway.Close)

	if err := chromedp.Do(b.ctx, chromedp.EmulateViewport(width, 600), chromedp.Navigate(b.gateway.URL)); err != nil {
		t.Fatal(err)
	}

	b.await("version " + report.Version)
	return b
}

// startBrowser leaves the sandbox to chromedp, which disables it only for root.
func startBrowser(t *testing.T) context.Context {
	t.Helper()
	if testing.Short() {
		t.Skip("needs a browser")
	}

	path, err := exec.LookPath("chromium")
	if err != nil {
		harness.Skip(t, "the browser tests of the status page", "chromium is not installed")
	}

	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	t.Cleanup(cancel)

	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath(path), chromedp.DisableGPU,
		chromedp.Flag("disable-quic", true), chromedp.Flag("disable-component-update", true))
	ctx, stop := chromedp.NewExecAllocator(ctx, options...)
	t.Cleanup(stop)

	ctx, closeTab := chromedp.NewContext(ctx)
	t.Cleanup(closeTab)
	return ctx
}

// serve runs the relay's HTTP server until the test ends, and returns its address.
func (tb *tab) serve() string {
	server := http.New(config.HTTP{Addr: "127.0.0.1:0"}, http.Handler(http.Options{
		Metrics: prometheus.NewRegistry(),
		Status:  func() any { return tb.report.Load().Body() },
	}))
	if err := server.Listen(); err != nil {
		tb.t.Fatal(err)
	}

	done := make(chan error, 1)
	go func() { done <- server.Run(tb.t.Context()) }()
	tb.t.Cleanup(func() {
		if err := <-done; err != nil {
			tb.t.Error(err)
		}
	})
	return server.Addr().String()
}

// eval returns the value of a JavaScript expression as a string.
func (tb *tab) eval(expression string) string {
	tb.t.Helper()
	value, err := chromedp.Run(tb.ctx, chromedp.Evaluate[string]("String("+expression+")"))
	if err != nil {
		tb.t.Fatalf("%s: %v", expression, err)
	}
	return value
}

func (tb *tab) expect(expression, want string) {
	tb.t.Helper()
	if got := tb.eval(expression); got != want {
		tb.t.Errorf("%s is %q, want %q", expression, got, want)
	}
}

// await waits until the page shows all the texts, and returns its whole text.
func (tb *tab) await(texts ...string) (shown string) {
	tb.t.Helper()
	harness.Retry(tb.t, 30*time.Second, func() error {
		shown = tb.eval("document.body.innerText")
		for _, text := range texts {
			if !strings.Contains(shown, text) {
				return errors.New("the page lacks " + text + ":\n" + shown)
			}
		}
		return nil
	})
	return shown
}

// expectCode checks the contents of all visible code boxes.
func (tb *tab) expectCode(want ...string) {
	tb.t.Helper()
	var got []string
	boxes := tb.eval(`JSON.stringify([...document.querySelectorAll("code")].filter(e => e.checkVisibility()).map(e => e.textContent))`)
	if err := json.Unmarshal([]byte(boxes), &got); err != nil || strings.Join(got, "|") != strings.Join(want, "|") {
		tb.t.Errorf("the code boxes hold %s, want %q", boxes, want)
	}
}
