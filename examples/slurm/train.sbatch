#!/bin/bash
# Trains on as many nodes as Slurm gives, and continues when nodes vanish: sbatch --nodes 8 train.sbatch train.py [ARGUMENTS]
#
# The master runs beside the trainers, on the node of the batch script. The job's folder has its journal: a job that Slurm requeues because
# that node was lost continues from the trainers' checkpoints with a new run.
#SBATCH --job-name=pccl
#SBATCH --ntasks-per-node=1
#SBATCH --no-kill
#SBATCH --requeue
#SBATCH --signal=TERM@180
#SBATCH --open-mode=append
#SBATCH --output=pccl-%j.log
set -euo pipefail

folder="$SLURM_SUBMIT_DIR/pccl-$SLURM_JOB_ID"
mkdir -p "$folder"
# Port 0 is a free one, which the token carries. Set PCCL_PORT if a firewall needs a fixed one.
pccl-master --listen "0.0.0.0:${PCCL_PORT:-0}" --journal "new:$folder/journal" --token-file "$folder/token.new" &
master=$!
until [[ -s $folder/token.new ]]; do
    kill -0 "$master" # ends this script if the master has ended
    sleep 0.1
done
mv "$folder/token.new" "$folder/token"

# A lost task does not end the others. Before the time limit, and with scancel --signal=TERM, trainers leave the run after their next
# outer step. That signal reaches the tasks, and not the master, which they need for it. The job then ends with status 75, so that
# a job with --dependency=afterok does not start.
status=0
srun --no-kill --kill-on-bad-exit=0 --wait=0 pccl-run --token-file "$folder/token" python3 "$@" || status=$?
kill "$master"
exit "$status"
