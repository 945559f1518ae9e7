package main

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestMonitoring(t *testing.T) {
	for _, test := range []struct {
		path  string
		ready error
		code  int
		body  string
	}{
		{"/readyz", nil, http.StatusOK, ""},
		{"/readyz", errors.New("no topic"), http.StatusServiceUnavailable, "no topic"},
		{"/metrics", nil, http.StatusOK, "go_goroutines"},
	} {
		response := httptest.NewRecorder()
		monitoring(func() error { return test.ready }).ServeHTTP(response, httptest.NewRequest(http.MethodGet, test.path, nil))
		if response.Code != test.code || !strings.Contains(response.Body.String(), test.body) {
			t.Errorf("%s: status %d with %q, want %d with %q", test.path, response.Code, response.Body, test.code, test.body)
		}
	}
}
