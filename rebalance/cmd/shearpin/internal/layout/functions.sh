set -e

# check FOLDER ADDRESS PROGRAM... fails unless the machine has the programs, and could run with the files. It changes nothing.
check() {
  folder=$1 address=$2; shift 2
  tar -c -f - -C "$folder" . | ssh "root@$address" "programs='$*'"'
    set -e; files=$(mktemp -d); trap "rm -r $files" EXIT; tar -x -o -f - -C $files; cd $files
    for program in $programs; do
      command -v $program > /dev/null || { echo "$program is not installed" >&2; exit 1; }
    done
    getent group shearpin > /dev/null || { echo "the package of Shearpin is not installed" >&2; exit 1; }
    [ ! -e /etc/shearpin/ca.pem ] || cmp -s ca.pem /etc/shearpin/ca.pem || { echo "/etc/shearpin belongs to another cluster" >&2; exit 1; }
    shearpin agent --check > /dev/null
    [ ! -e cluster.yaml ] || shearpin serve --check > /dev/null' ||
    { echo "$address is not ready. No machine has been changed; fix this, and run the script again." >&2; exit 1; }
}

# start FOLDER ADDRESS UNIT... copies the files to /etc/shearpin, except where it has newer ones, and starts the services.
start() {
  folder=$1 address=$2; shift 2
  tar -c -f - -C "$folder" . | ssh "root@$address" "units='$*'"'
    set -e; cd /etc/shearpin; files=$(mktemp -d .new.XXXXXX); trap "rm -r $files" EXIT; tar -x -o -f - -C $files
    chgrp shearpin $files/*; mv -u $files/* .
    systemctl enable --now $units'
}
