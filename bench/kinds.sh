#!/usr/bin/env bash
# Measures what kinds of actors cost to compile: `bench/kinds.sh 1 10 50`, after `cargo build`.
#
# Each program has that many kinds: entities, children, workers and replicated workers in turn. Each kind has four methods, one
# of them with a route, and `main` calls them all. rustc gets the options of Cargo's default profile. The rebuild follows a change
# of one number in one method. The programs stay in target/kinds.
set -euo pipefail
cd "$(dirname "$0")/.."
target="${CARGO_TARGET_DIR:-$PWD/target}"
libraries="$target/debug/build"
TIMEFORMAT='%1R s, processor %1U s + %1S s'

# `print_kind NUMBER` prints a module with one actor.
print_kind() {
    local sorts=(entity child worker worker) attribute="\"kind-$1\"" reference context="" items=""
    local add="self.total += count; self.lines.push(Line { item, count })" rename="self.name = name" clear="self.lines.clear()"
    case $(($1 % 4)) in
    0) reference='node.entity::<Kind>("key")' ;;
    1) reference="node.spawn_child::<Kind>(\"child-$1\", ()).await?" ;;
    2) reference='node.worker::<Kind>("key")' ;;
    3)
        reference='node.worker::<Kind>("key")'
        attribute+=", replicated"
        context=", cx: &mut Context<Self>"
        items="fn apply(&mut self, line: Line) { self.total += line.count; self.lines.push(line); }"
        add="cx.commit(self, Line { item, count })?"
        rename="cx.commit(self, Line { item: name, count: 0 })?"
        clear="cx.commit(self, Line::default())?"
        ;;
    esac

    cat <<RUST
mod kind_$1 {
    use tumen::prelude::*;

    #[derive(Clone, Default, Serialize, Deserialize)]
    pub struct Line { item: String, count: u64 }

    #[derive(Clone, Default, Serialize, Deserialize)]
    pub struct Kind { name: String, total: u64, lines: Vec<Line> }

    #[tumen::${sorts[$1 % 4]}($attribute)]
    impl Kind {
        $items
        #[http]
        fn add(&mut self, item: String, count: u64$context) -> Result<u64> { $add; Ok(self.total + 1000) }
        fn rename(&mut self, name: String$context) -> Result<()> { $rename; Ok(()) }
        fn clear(&mut self$context) -> Result<()> { $clear; Ok(()) }
        fn lines(&self) -> Vec<Line> { self.lines.clone() }
    }

    pub async fn call(node: &Node) -> Result<usize> {
        let actor = $reference;
        actor.clear().await?;
        actor.rename("name".into()).await?;
        actor.add("tea".into(), 2).await?;
        Ok(actor.lines().await?.len())
    }
}
RUST
}

print_program() {
    local kind
    for ((kind = 0; kind < $1; kind++)); do print_kind "$kind"; done

    echo '#[tokio::main] async fn main() -> tumen::Result<()> {'
    echo 'let builder = tumen::Node::builder("kinds", "node-1").listen("127.0.0.1:0").memory_only(true).partitions(4);'
    for ((kind = 0; kind < $1; kind++)); do echo "let builder = builder.register::<kind_$kind::Kind>();"; done
    echo 'let node = builder.start().await?; node.ready().await?;'
    for ((kind = 0; kind < $1; kind++)); do echo "assert!(Box::pin(kind_$kind::call(&node)).await? > 0);"; done
    echo 'node.stop().await; Ok(()) }'
}

# `compile FOLDER [OPTION]...`
compile() {
    local name externs=()
    for name in serde tokio tumen; do
        library="$(find "$libraries" -name "lib$name-*.rlib" -printf '%T@ %p\n' | sort -n | tail -1 | cut -d' ' -f2-)"
        externs+=(--extern "$name=$library" --extern "$name=${library%.rlib}.rmeta")
    done
    for library in "$libraries"/*/*/out; do
        externs+=(-L "dependency=$library")
    done
    rustc --edition 2024 -C debuginfo=2 "${externs[@]}" --out-dir "$1" "$1/main.rs" "${@:2}"
}

for count in "${@:-50}"; do
    folder="$target/kinds/$count"
    rm -rf "$folder"
    mkdir -p "$folder"
    print_program "$count" >"$folder/main.rs"

    echo "$count kinds"
    printf '  first build: '
    { time compile "$folder" -C "incremental=$folder/incremental"; } 2>&1

    sed -i '0,/+ 1000/s//+ 1001/' "$folder/main.rs"
    printf '  rebuild:     '
    { time compile "$folder" -C "incremental=$folder/incremental"; } 2>&1

    # The measure of `cargo llvm-lines`: instructions in the bodies of functions.
    compile "$folder" --emit llvm-ir -C no-prepopulate-passes -C passes=name-anon-globals
    printf '  LLVM lines:  %s\n' "$(grep -cE '^  [^ ]' "$folder/main.ll")"
done
