// Package page is the manager's web page: its files, and the stream of server-sent events that keeps it up to date.
//
// The files are served as they are written, to anybody: they say nothing about a cluster. All that does comes from the control API,
// with the token in a header. A browser adds no such header by itself, so another site cannot act in the operator's name.
package page

import (
	"embed"
	"fmt"
	"net/http"
	"path"
	"strings"
)

//go:embed static
var static embed.FS

// Patterns are those of an [http.ServeMux] for [Files].
var Patterns = []string{"GET /{$}", "GET /page/{file}"}

// policy allows the page its own files and the cluster's managers, and nothing else. With trusted types the browser refuses to turn any text
// into markup, so a name stays text even if a script has a mistake.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'%s; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

// kinds does not depend on the machine's own list, which may call scripts plain text.
var kinds = map[string]string{
	".html": "text/html; charset=utf-8", ".css": "text/css; charset=utf-8", ".js": "text/javascript; charset=utf-8", ".svg": "image/svg+xml",
}

// Files serves the page and what it consists of. The page may ask whether the managers run, to follow a takeover.
func Files(managers []string, w http.ResponseWriter, r *http.Request) {
	others := ""
	for _, manager := range managers {
		if !strings.ContainsAny(manager, "[;, ") { // a policy has no way to name an IPv6 address
			others += " " + manager
		}
	}
	name := r.PathValue("file")
	if name == "" {
		name = "index.html"
	}
	content, err := static.ReadFile("static/" + name)
	if err != nil {
		http.NotFound(w, r)
		return
	}
	h := w.Header()
	h.Set("Content-Type", kinds[path.Ext(name)])
	h.Set("Content-Security-Policy", fmt.Sprintf(policy, others))
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cache-Control", "no-store") // after an upgrade, old scripts must not meet a new manager
	_, _ = w.Write(content)            // the browser has left
}
