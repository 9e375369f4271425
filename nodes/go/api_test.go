package quorate

import (
	"fmt"
	"go/ast"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// releasedAPI has a list for each release. `STORE_RELEASE=1.2.0 go test -run EveryRelease` adds the list of this version.
const releasedAPI = "testdata/api"

var publicPackages = []string{"quorate.test/node", "quorate.test/node/blobs", "quorate.test/node/fencepb", "quorate.test/node/nodepb"}

// exportData opens what the compiler knows about a package.
func exportData(path string) (io.ReadCloser, error) {
	file, err := exec.Command("go", "list", "-export", "-f", "{{.Export}}", path).Output()
	if err != nil {
		return nil, fmt.Errorf("go list %s: %w", path, err)
	}
	return os.Open(strings.TrimSpace(string(file)))
}

// declarations returns a line for each exported name, field and method of a package, with its type.
func declarations(pkg *types.Package) (lines []string) {
	add := func(name string, of types.Type) {
		if ast.IsExported(name[strings.LastIndex(name, ".")+1:]) {
			lines = append(lines, pkg.Name()+"."+name+" "+types.TypeString(of, (*types.Package).Name))
		}
	}
	for _, name := range pkg.Scope().Names() {
		object := pkg.Scope().Lookup(name)
		if !object.Exported() {
			continue
		}
		add(name, object.Type())
		if _, isType := object.(*types.TypeName); !isType {
			continue
		}
		if fields, isStruct := object.Type().Underlying().(*types.Struct); isStruct {
			for field := range fields.Fields() {
				add(name+"."+field.Name(), field.Type())
			}
		}
		for _, receiver := range []types.Type{object.Type(), types.NewPointer(object.Type())} {
			for method := range types.NewMethodSet(receiver).Methods() {
				add(name+"."+method.Obj().Name(), method.Type())
			}
		}
	}
	slices.Sort(lines)
	return slices.Compact(lines)
}

func TestAPIOfEveryReleaseIsKept(t *testing.T) {
	var current []string
	packages := importer.ForCompiler(token.NewFileSet(), "gc", exportData)
	for _, path := range publicPackages {
		pkg, err := packages.Import(path)
		ok(t, err)
		current = append(current, declarations(pkg)...)
	}
	if release := os.Getenv("STORE_RELEASE"); release != "" {
		ok(t, os.WriteFile(filepath.Join(releasedAPI, release+".txt"), []byte(strings.Join(current, "\n")+"\n"), 0o644))
	}
	releases, err := filepath.Glob(filepath.Join(releasedAPI, "*.txt"))
	ok(t, err)
	if len(releases) == 0 {
		t.Fatalf("%s has no list", releasedAPI)
	}
	for _, release := range releases {
		released, err := os.ReadFile(release)
		ok(t, err)
		for line := range strings.Lines(string(released)) {
			if line = strings.TrimSpace(line); !slices.Contains(current, line) {
				t.Errorf("%s: removed or changed: %s", release, line)
			}
		}
	}
}
