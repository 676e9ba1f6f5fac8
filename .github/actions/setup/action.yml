name: Set up tools
description: Installs the pinned Rust toolchain, micromamba, and programs from conda-forge.

inputs:
  conda:
    description: The conda-forge packages to put on the PATH, separated by spaces.
    default: ""

runs:
  using: composite
  steps:
    - run: rustup toolchain install --no-self-update
      shell: bash
    - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
      with:
        init-shell: none
    - if: inputs.conda != ''
      run: |
        read -ra packages <<< "$PACKAGES"
        micromamba create -y -q -p "$RUNNER_TEMP/conda" -c conda-forge "${packages[@]}"
        echo "$RUNNER_TEMP/conda/bin" >> "$GITHUB_PATH"
      shell: bash
      env:
        PACKAGES: ${{ inputs.conda }}
