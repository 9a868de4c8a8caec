"""The cause of a failure, in what common tools really print (only paths are shortened)."""

import pytest

from everbell.domain.attempts.cause import SEARCHED_LINES, cause_line

# `>` marks the line to choose.
TOOLS = """\
$ tar czf out/b.tgz data missing
>tar: missing: Cannot stat: No such file or directory
tar: Exiting with failure status due to previous errors
$ tar xzf bad.gz

>gzip: stdin: not in gzip format
tar: Child returned status 1
tar: Error is not recoverable: exiting now
$ tar xzf nofile.tgz
>tar (child): nofile.tgz: Cannot open: No such file or directory
tar (child): Error is not recoverable: exiting now
tar: Child returned status 2
tar: Error is not recoverable: exiting now
$ rsync -a missing/ out/
>rsync: [sender] change_dir "/srv/missing" failed: No such file or directory (2)
rsync error: some files/attrs were not transferred (see previous errors) (code 23) at \
main.c(1394) [sender=3.5.0]
$ rsync -a data/ no/such/dir/
>rsync: [Receiver] mkdir "/srv/no/such/dir" failed: No such file or directory (2)
rsync error: error in file IO (code 11) at main.c(808) [Receiver=3.5.0]
$ curl -fsS --unix-socket sock/none http://localhost/
>curl: (7) Failed to connect to localhost port 80 after 0 ms: Couldn't connect to server
$ curl --bogus
>curl: option --bogus: is unknown
curl: try 'curl --help' or 'curl --manual' for more information
$ git add a
>fatal: Unable to create '/srv/site/.git/index.lock': File exists.

Another git process seems to be running in this repository, e.g.
an editor opened by 'git commit'. Please make sure all processes
are terminated then try again. If it still fails, a git process
may have crashed in this repository earlier:
remove the file manually to continue.
$ git status
>fatal: detected dubious ownership in repository at '/srv/site'
To add an exception for this directory, call:

\tgit config --global --add safe.directory /srv/site
$ psql -c 'select * from missing'
>ERROR:  relation "missing" does not exist
LINE 1: select * from missing
                      ^
$ git describe --tags; redis-cli -s none save
fatal: No names found, cannot describe anything.
>Could not connect to Redis at none: No such file or directory
$ git pull
>fatal: not a git repository (or any parent up to mount point /)
Stopping at filesystem boundary (GIT_DISCOVERY_ACROSS_FILESYSTEM not set).
$ perl a.pl
>Can't locate Shop.pm in @INC (you may need to install the Shop module) at a.pl line 1.
BEGIN failed--compilation aborted at a.pl line 1.
$ borg create --stats b::a d missing
>missing: [Errno 2] No such file or directory: 'missing'
------------------------------------------------------------------------------
Repository: /srv/b
Archive name: a
Archive fingerprint: 9fe83c2d15c5952dc7d43f525a5f1524f9cd9113e2de3d97a07158e353fa8c3a
Time (start): Sat, 2027-01-02 19:55:16
Time (end):   Sat, 2027-01-02 19:55:16
Duration: 0.00 seconds
Number of files: 1
Utilization of max. archive size: 0%
------------------------------------------------------------------------------
                       Original size      Compressed size    Deduplicated size
This archive:                  480 B                456 B                456 B
All archives:                    2 B                  5 B                624 B

                       Unique chunks         Total chunks
Chunk index:                       3                    3
------------------------------------------------------------------------------
$ git push ../missing.git HEAD
>error: src refspec HEAD does not match any
error: failed to push some refs to '../missing.git'
$ git fetch ../missing.git
>fatal: '../missing.git' does not appear to be a git repository
fatal: Could not read from remote repository.

Please make sure you have the correct access rights
and the repository exists.
$ python3 j.py
Traceback (most recent call last):
  File "/srv/j.py", line 3, in <module>
    json.loads("")
  File "/lib/python3.11/json/__init__.py", line 346, in loads
    return _default_decoder.decode(s)
           ^^^^^^^^^^^^^^^^^^^^^^^^^^
  File "/lib/python3.11/json/decoder.py", line 337, in decode
    obj, end = self.raw_decode(s, idx=_w(s, 0).end())
               ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^
  File "/lib/python3.11/json/decoder.py", line 355, in raw_decode
    raise JSONDecodeError("Expecting value", s, err.value) from None
json.decoder.JSONDecodeError: Expecting value: line 1 column 1 (char 0)

During handling of the above exception, another exception occurred:

Traceback (most recent call last):
  File "/srv/j.py", line 5, in <module>
    open("settings.json")
>FileNotFoundError: [Errno 2] No such file or directory: 'settings.json'
$ make
>cp: cannot stat 'missing': No such file or directory
make: *** [Makefile:2: all] Error 1
$ cp data/a
>cp: missing destination file operand after 'data/a'
Try 'cp --help' for more information.
$ gzip -d bad.gz

>gzip: bad.gz: not in gzip format
$ pg_dump -h /srv/sock shop
>pg_dump: error: connection to server on socket "/srv/sock/.s.PGSQL.5432" failed: No such file \
or directory
\tIs the server running locally and accepting connections on that socket?
$ sh with-trap.sh
starting backup
>cp: cannot stat 'report.csv': No such file or directory
cleaning up temporary files
$ bash t.sh
>t.sh: line 3: upload-report: command not found
cleaning up temporary files
"""
PROGRESS = "copying\n" * SEARCHED_LINES
JAVA_FRAMES = "\tat A.f(A.java:1)\n" * 13
NODE_FRAMES = "    at evalScript (node:internal/process/execution:133:3)\n" * 9
GO_FRAMES = "main.f(0x0?)\n\t/srv/main.go:5 +0x45\n" * 12
PHP_FRAMES = "#0 /srv/a.php(3): f()\n" * 12
TRACES = f"""\
$ java A.java
Exception in thread "main" java.lang.RuntimeException: import
\tat A.main(A.java:1)
>Caused by: java.lang.IllegalStateException: no stock
{JAVA_FRAMES}\
$ node read.js
node:fs:573
  return binding.open(
                 ^

>Error: ENOENT: no such file or directory, open '/srv/none'
{NODE_FRAMES}    at node:internal/main/eval_string:51:3 {{
  errno: -2,
  code: 'ENOENT',
  syscall: 'open',
  path: '/srv/none'
}}

Node.js v20.20.2
$ node with-own-exception.js
>OutOfStock: 7
{NODE_FRAMES}
Node.js v20.20.2
$ go-program
>panic: no stock

goroutine 1 [running]:
{GO_FRAMES}\
$ php a.php
>PHP Fatal error:  Uncaught Exception: no stock in /srv/a.php:2
Stack trace:
{PHP_FRAMES}  thrown in /srv/a.php on line 2
"""
MADE_UP = f"""\
$ no line names an error
starting
>out of paper
$ only a summary
>make: *** [Makefile:2: all] Error 1
$ a summary after an unusual error
>tar: a: File shrank by 3 bytes
tar: Exiting with failure status due to previous errors
$ harmless lines
warning: could not set the locale
checked 3 files, 0 errors
>out of paper
$ a logged error that the script survived
ERROR:root:the cache is cold
>PHP Fatal error:  Uncaught Error: no stock in /srv/a.php:2
$ an error of psql that the script survived
psql:a.sql:1: ERROR:  relation "orders" already exists
>upload failed
$ a bare closing line
>FATAL: disk quota exceeded on /backup
Backup failed
cleaning up
$ a bare closing line of two words
>ERROR: bucket not found
Nightly sync failed!
$ a bare closing line, long after an error
ERROR: the cache is cold
uploading
>upload failed
$ a closing line that says more
ERROR: the cache is cold
>Host key verification failed.
$ the details of an error of psql
>ERROR:  insert or update on table "orders" violates foreign key constraint "customer"
DETAIL:  Key (customer)=(7) is not present in table "customers".
QUERY:  insert into orders select * from carts where not paid
CONTEXT:  PL/pgSQL function missing() line 3 at SQL statement
$ an error that only resembles those details
>line 3: invalid date
cleaning up
$ a hint after an unusual error
>out of paper
hint: add some
$ git push, if the upstream branch has another name
>fatal: The upstream branch of your current branch does not match
the name of your current branch.  To push to the upstream branch
To avoid automatically configuring an upstream branch when its name
won't match the local branch, see option 'simple' of branch.autoSetupMerge
in 'git help config'.
$ git pull --rebase, after an interrupted rebase
>fatal: It seems that there is already a rebase-merge directory, and
If that is not the case, please
and run me again.  I am stopping in case you still have something
$ the recap of Ansible
>fatal: [web]: FAILED! => no stock
PLAY RECAP *****
web : ok=1    changed=0    unreachable=0    failed=1    skipped=0
$ an error long ago
attempt 1 failed
{PROGRESS}>out of paper
$ an exception with any name
attempt 1 failed
Traceback (most recent call last):
    raise error
>shop.OutOfStock: 7
"""


@pytest.mark.parametrize(
    "case", f"\n{TOOLS}{TRACES}{MADE_UP}".split("\n$ ")[1:], ids=lambda it: it.partition("\n")[0]
)
def test_the_cause_is_the_real_error(case):
    lines = case.split("\n")[1:]
    [marked] = [it[1:] for it in lines if it.startswith(">")]
    assert cause_line([it.removeprefix(">") for it in lines]) == marked
