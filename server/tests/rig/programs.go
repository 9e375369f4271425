package rig

// The TCP servers that tests and benchmarks run behind sidecars, and their clients.

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"time"
)

const (
	// RedisReady is the sidecar's --ready. With -e it fails while Redis loads its data.
	RedisReady = "redis-cli -e -p {port} ping"
	// GiteaReady is the sidecar's --ready.
	GiteaReady = "/api/healthz"

	// GiteaUser is the administrator that examples/gitea creates.
	GiteaUser = "root"
	// GiteaRepository is the Git repository that SetUp creates.
	GiteaRepository = GiteaUser + "/" + giteaProject
	// GiteaIssues is the API's route of its issues.
	GiteaIssues = "repos/" + GiteaRepository + "/issues"

	giteaProject  = "project"
	giteaPassword = "the-password-in-this-test"
)

// RedisCommand returns the command of a Redis that syncs each write before its response.
func RedisCommand(directory, port string) []string {
	return []string{
		"redis-server", "--bind", "127.0.0.1", "--port", port, "--dir", directory, "--appendonly", "yes", "--appendfsync", "always",
		"--loglevel", "warning",
	}
}

// GiteaCommand returns the command of examples/gitea/start, whose absolute path is script.
func (s *Site) GiteaCommand(script, directory, port, sshPort string) []string {
	return []string{
		"env", "TMPDIR=" + s.Directory, "GITEA_ADMIN_PASSWORD=" + giteaPassword,
		// Callers have a network namespace of their own, and another user may be unable to read the checkout.
		"GITEA_I_AM_BEING_UNSAFE_RUNNING_AS_ROOT=true",
		script, directory, port, sshPort,
	}
}

// A Gitea is a client of Gitea's API, which repeats no write.
type Gitea struct {
	// Secret is the password, and after SetUp a token. Hashing the password would take most of a request's time.
	Secret string

	client http.Client
}

// NewGitea returns a client that acts as the administrator.
func NewGitea(timeout time.Duration) *Gitea {
	return &Gitea{Secret: giteaPassword, client: http.Client{Transport: &http.Transport{}, Timeout: timeout}}
}

// SetUp creates a token and GiteaRepository.
func (g *Gitea) SetUp(address string) error {
	var token struct{ Sha1 string }
	if err := g.Post(address, "users/"+GiteaUser+"/tokens", map[string]any{"name": "test", "scopes": []string{"all"}}, &token); err != nil {
		return err
	}
	g.Secret = token.Sha1
	return g.Post(address, "user/repos", map[string]any{"name": giteaProject, "auto_init": true, "private": true}, nil)
}

// Get decodes a response into result, which can be nil.
func (g *Gitea) Get(address, route string, result any) error {
	return g.call(http.MethodGet, address, route, nil, result)
}

// Post sends fields as JSON, and decodes the response into result, which can be nil.
func (g *Gitea) Post(address, route string, fields map[string]any, result any) error {
	body, err := json.Marshal(fields)
	if err != nil {
		return err
	}
	return g.call(http.MethodPost, address, route, body, result)
}

func (g *Gitea) call(method, address, route string, body []byte, result any) error {
	request, err := http.NewRequest(method, "http://"+address+"/api/v1/"+route, bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.SetBasicAuth(GiteaUser, g.Secret)
	request.Header.Set("Content-Type", "application/json")
	response, err := g.client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	text, err := io.ReadAll(response.Body)
	switch {
	case err != nil:
		return err
	case response.StatusCode >= http.StatusMultipleChoices:
		return fmt.Errorf("%s %s: %s: %.200s", method, route, response.Status, text)
	case result == nil:
		return nil
	}
	return json.Unmarshal(text, result)
}
