// Package page is the manager's web page: its files, and the stream of server-sent events that
// keeps it up to date.
//
// The files are served unchanged and without authentication, because they contain nothing about a
// cluster. All cluster data comes from the control API, with the token in a header. Browsers never
// add that header by themselves, so another site cannot act in the operator's name.
package page

import (
	"cmp"
	"embed"
	"fmt"
	"net/http"
	"path"
	"strings"
)

//go:embed static
var static embed.FS

// Patterns are the [http.ServeMux] patterns that [Files] handles.
var Patterns = []string{"GET /{$}", "GET /page/{file}"}

// policy is the content security policy. The page may only access its own files and the cluster's
// managers. With trusted types the browser refuses to turn any text into markup, so a name stays
// text even if a script has a bug.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'%s; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

// mediaTypes maps file extensions to Content-Type values. We don't use the operating system's MIME
// table, because it may map .js to text/plain.
var mediaTypes = map[string]string{
	".html": "text/html; charset=utf-8", ".css": "text/css; charset=utf-8",
	".js": "text/javascript; charset=utf-8", ".svg": "image/svg+xml",
}

// Files serves the web page and its assets. The page's content security policy allows requests to
// the given URLs of the cluster's managers, so that the page can find the new leader when the
// leader changes.
func Files(managers []string, w http.ResponseWriter, r *http.Request) {
	var others strings.Builder
	for _, manager := range managers {
		if !strings.ContainsAny(manager, "[;, ") { // a policy has no way to name an IPv6 address
			others.WriteString(" " + manager)
		}
	}
	name := cmp.Or(r.PathValue("file"), "index.html")
	content, err := static.ReadFile("static/" + name)
	if err != nil {
		http.NotFound(w, r)
		return
	}
	h := w.Header()
	h.Set("Content-Type", mediaTypes[path.Ext(name)])
	h.Set("Content-Security-Policy", fmt.Sprintf(policy, others.String()))
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cache-Control", "no-store") // after an upgrade, old scripts must not be used with a new manager
	_, _ = w.Write(content)            // fails only if the browser has disconnected
}
