# Functions that make an OCI image from a folder, without a container engine. To be sourced. They need GNU tar, gzip, ldd and strip.
#
# SOURCE_DATE_EPOCH is the time of all files, so that the same programs and libraries give the same bytes.

# image_begin ROOT: creates a root file system with the users root and istio (1337).
image_begin() {
    mkdir -p "$1"/{etc,usr/bin,usr/lib,tmp}
    ln -s usr/bin "$1/bin" && ln -s usr/lib "$1/lib" && ln -s usr/lib "$1/lib64" && ln -s lib "$1/usr/lib64"
    chmod 1777 "$1/tmp"
    printf '%s\n' root:x:0:0::/:/sbin/nologin istio:x:1337:1337::/:/sbin/nologin >"$1/etc/passwd"
    printf '%s\n' root:x:0: istio:x:1337: >"$1/etc/group"
    echo 'hosts: files dns' >"$1/etc/nsswitch.conf"
}

# image_add_program ROOT PROGRAM: adds a program without its symbols to /usr/bin, and the shared libraries that it loads.
image_add_program() {
    local libraries library
    strip -o "$1/usr/bin/${2##*/}" "$2" && chmod 755 "$1/usr/bin/${2##*/}"
    libraries=$(ldd "$2" 2>/dev/null) || return 0 # linked statically
    if grep 'not found' <<<"$libraries" >&2; then
        echo "$2 needs libraries that are not installed" >&2 && return 1
    fi
    for library in $(sed -n 's|^[^/]*\(/[^ ]*\) (0x.*|\1|p' <<<"$libraries"); do
        install -m 755 "$library" "$1/usr/lib/${library##*/}"
    done
}

# image_write ROOT FILE NAME:TAG CONFIG [gzip]: writes an OCI image layout as an archive, with a manifest for Docker. CONFIG is the
# object `config` of the image's configuration, as JSON.
image_write() (
    root=$1 file=$2 name=$3 config=$4 compression=${5:-}
    case $(uname -m) in
    x86_64) architecture=amd64 ;;
    aarch64) architecture=arm64 ;;
    *) echo "images are built on x86_64 and aarch64, not on $(uname -m)" >&2 && exit 1 ;;
    esac
    layout=$(mktemp -d)
    trap 'rm -rf "$layout" "$file.new"' EXIT
    mkdir -p "$layout/blobs/sha256"
    archive() { LC_ALL=C tar --create --format=gnu --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner "$@"; }
    hash() { if command -v openssl >/dev/null; then openssl sha256 -r; else sha256sum; fi <"$1" | cut -c 1-64; }
    # store TYPE [DIGEST]: moves the file `blob` to its place, and sets `digest` and the fields of its `descriptor`.
    store() {
        digest=${2:-$(hash "$layout/blob")}
        descriptor="\"mediaType\":\"application/vnd.oci.image.$1\",\"digest\":\"sha256:$digest\",\"size\":$(stat -c %s "$layout/blob")"
        mv "$layout/blob" "$layout/blobs/sha256/$digest"
    }

    archive --directory "$root" --file "$layout/blob" .
    content=$(hash "$layout/blob")
    if [ "$compression" = gzip ]; then
        gzip -9 --no-name "$layout/blob" && mv "$layout/blob.gz" "$layout/blob" && store layer.v1.tar+gzip
    else
        store layer.v1.tar "$content"
    fi
    layer=$descriptor layer_digest=$digest

    printf '{"created":"%s","architecture":"%s","os":"linux","config":%s,"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
        "$(date -u -d "@$SOURCE_DATE_EPOCH" +%FT%TZ)" "$architecture" "$config" "$content" >"$layout/blob"
    store config.v1+json
    printf '[{"Config":"blobs/sha256/%s","RepoTags":["%s"],"Layers":["blobs/sha256/%s"]}]' "$digest" "$name" "$layer_digest" \
        >"$layout/manifest.json"

    printf '{"schemaVersion":2,"mediaType":"application/vnd.oci.image.manifest.v1+json","config":{%s},"layers":[{%s}]}' \
        "$descriptor" "$layer" >"$layout/blob"
    store manifest.v1+json
    names="\"io.containerd.image.name\":\"$name\",\"org.opencontainers.image.ref.name\":\"$name\""
    printf '{"schemaVersion":2,"mediaType":"application/vnd.oci.image.index.v1+json","manifests":[{%s,"annotations":{%s}}]}' \
        "$descriptor" "$names" >"$layout/index.json"
    printf '{"imageLayoutVersion":"1.0.0"}' >"$layout/oci-layout"
    archive --directory "$layout" --file "$file.new" blobs index.json manifest.json oci-layout
    mv "$file.new" "$file"
    echo "$file $name@sha256:$digest"
)
