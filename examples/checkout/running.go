package main

import (
	"cmp"
	"context"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
)

// running is the service in this process, and a client for it.
type running struct {
	url    string
	client *http.Client
	stop   func() error // shuts the service down, and returns its error
}

// response is what the service has responded.
type response struct {
	status int
	body   string
}

// start runs the service on a free port, and returns when it is ready.
func start(ctx context.Context, cfg config) (*running, error) {
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	serving, cancel := context.WithCancel(ctx)
	served := make(chan error, 1)
	go func() { served <- serve(serving, listener, cfg) }()
	s := &running{url: "http://" + listener.Addr().String(), client: &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: demoCallers}}}
	s.stop = sync.OnceValue(func() error {
		s.client.CloseIdleConnections()
		cancel()
		return <-served
	})
	if _, err := s.get(ctx, "/readyz"); err != nil { // the request waits in the listener's backlog
		return nil, cmp.Or(s.stop(), err)
	}
	return s, nil
}

func (s *running) order(ctx context.Context, id, item string) (response, error) {
	form := url.Values{"id": {id}, "item": {item}, "amount": {"3"}}
	return s.send(ctx, http.MethodPost, "/orders", form.Encode())
}

func (s *running) get(ctx context.Context, path string) (response, error) {
	return s.send(ctx, http.MethodGet, path, "")
}

func (s *running) send(ctx context.Context, method, path, form string) (response, error) {
	req, err := http.NewRequestWithContext(ctx, method, s.url+path, strings.NewReader(form))
	if err != nil {
		return response{}, err
	}
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	resp, err := s.client.Do(req)
	if err != nil {
		return response{}, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	return response{resp.StatusCode, string(body)}, err
}
