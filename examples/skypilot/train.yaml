# A trainer on a spot machine. Name your cloud and your bucket below. Start a master that all machines can reach, and then any number of jobs:
#   export PCCL_MASTER='pccl://...'
#   for i in 1 2 3 4; do sky jobs launch --yes --async --secret PCCL_MASTER examples/skypilot/train.yaml; done
# When a cloud takes a machine back, the other peers continue, and SkyPilot starts the job again on another one. It then receives the model
# from the run, or from the bucket if all machines were lost.
name: pccl-trainer
resources:
  infra: aws
  use_spot: true
  job_recovery:
    recover_on_exit_codes: [75]  # after a notice, the trainer ends before its machine does
  ports: 48149  # for direct links to the other peers
secrets:
  PCCL_MASTER: null  # the join string of the run
envs:
  NOTICE: aws  # the cloud of `infra`: aws, gcp or azure. For another, a command that succeeds when the machine will go away
  TRAINER: examples/tutorial/train.py 50 s3://my-bucket/run1  # the program, its epochs, and a checkpoint_dir that each machine may write
workdir: .
file_mounts:
  ~/wheels: build/wheels  # `make wheel` makes them
setup: |
  # The cloud's image has an older Python than PCCL needs. uv downloads one.
  python3 -m venv ~/uv && ~/uv/bin/pip install uv
  ~/uv/bin/uv venv --clear --seed --python 3.15 ~/pccl
  ~/pccl/bin/pip install torch numpy safetensors s3fs
  ~/pccl/bin/pip install --no-index --no-deps --find-links ~/wheels pccl
run: |
  PATH=~/pccl/bin:$PATH pccl-run --notice "$NOTICE" python3 $TRAINER
